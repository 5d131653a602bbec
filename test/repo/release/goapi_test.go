package release

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	sampleAPI = `
type Kind uint8
const Direct Kind = 1
var Default Config
type Config struct{ Kind Kind; Port int }
func (c Config) Valid(k Kind) bool { return true }
type Router interface{ Route(Config) }
func New(c Config) *Config { return &c }
`
	sampleForwards = `import moved "` + module + `internal/moved"
type (Kind = moved.Kind; Config = moved.Options; Router = moved.Router)
const Direct = moved.Direct
var Default = moved.Default
func New(c Config) *Config { return moved.New(c) }
`
	// sampleUser is another package whose API mentions the type.
	sampleUser = `package user
import "` + module + `api"
func Start(api.Config) {}
`
)

func writeModule(t *testing.T, files map[string]string) string {
	dir := filepath.Join(t.TempDir(), "module")
	files["go.mod"], files["user/user.go"] = "module "+strings.TrimSuffix(module, "/")+"\ngo 1.26\n", sampleUser
	for name, text := range files {
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o755))
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	return dir
}

// writeMoved returns sampleAPI after a move to an internal package, with one more change.
func writeMoved(t *testing.T, from, to string) string {
	change := strings.NewReplacer(from, to).Replace
	return writeModule(t, map[string]string{
		"api/api.go":              "package api\n" + change(sampleForwards),
		"internal/moved/moved.go": "package moved\n" + strings.ReplaceAll(change(sampleAPI), "Config", "Options"),
	})
}

func listGoAPI(t *testing.T, dir string) list {
	packages, err := loadPackages(dir, "./...")
	require.NoError(t, err)
	l := list{}
	l.goAPI(packages)
	return l
}

func TestGoAPIFollowsAliases(t *testing.T) {
	t.Parallel()
	released := listGoAPI(t, writeModule(t, map[string]string{"api/api.go": "package api\n" + sampleAPI}))
	for name, tt := range map[string]struct{ from, to, broken string }{
		"only moved":          {"Port", "Port", ""},
		"new field":           {"Port int", "Port int; Name string", ""},
		"field removed":       {"; Port int", "", "go api.Config.Port int"},
		"field's type":        {"Port int", "Port uint16", "go api.Config.Port int"},
		"no longer a map key": {"Port int", "Port int; Names []string", "go api.Config is comparable"},
		"method's signature":  {"(k Kind)", "(k *Kind)", "go api.Config.Valid(api.Kind) bool"},
		"pointer receiver":    {"(c Config) Valid", "(c *Config) Valid", "go api.Config.Valid has a value receiver"},
		"interface extended":  {"Route(Config)", "Route(Config); Close()", "go api.Router interface{Route}"},
		"constant's value":    {"Kind = 1", "Kind = 2", "go api.Direct api.Kind = 1"},
		"underlying type":     {"uint8", "int", "go api.Kind uint8"},
		"variable's type":     {"Default Config", "Default *Config", "go api.Default api.Config"},
	} {
		t.Run(name, func(t *testing.T) {
			now := listGoAPI(t, writeMoved(t, tt.from, tt.to))
			var broken []string
			for line := range released {
				if !now[line] {
					broken = append(broken, line)
				}
			}
			require.Equal(t, tt.broken, strings.Join(broken, "\n"))
		})
	}
}
