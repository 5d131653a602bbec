package need

import (
	"fmt"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
)

// outcome records how a test ends.
type outcome struct {
	testing.TB
	text string
}

func (o *outcome) Skip(args ...any) {
	o.text = "skip: " + fmt.Sprint(args...)
	runtime.Goexit()
}

func (o *outcome) Fatalf(format string, args ...any) {
	o.text = "fail: " + fmt.Sprintf(format, args...)
	runtime.Goexit()
}

func TestPrerequisites(t *testing.T) {
	t.Setenv("PRESENT", t.TempDir())
	t.Setenv("ABSENT", filepath.Join(t.TempDir(), "absent"))
	t.Setenv("EMPTY", "")
	for _, tt := range []struct {
		name, strict string
		test         func(testing.TB)
		want         string
	}{
		{"program", "1", func(t testing.TB) { Program(t, "sh") }, "^$"},
		{"no program", "", func(t testing.TB) { Program(t, "no-such-program") }, "^skip: no-such-program .*make tools"},
		{"no program in CI", "1", func(t testing.TB) { Program(t, "no-such-program") }, "^fail: no-such-program .*make tools"},
		{"path", "1", func(t testing.TB) { Path(t, "PRESENT", "kube") }, "^$"},
		{"no variable", "", func(t testing.TB) { Path(t, "EMPTY", "kube") }, "^skip: EMPTY .*make kube"},
		{"no file in CI", "1", func(t testing.TB) { Path(t, "ABSENT", "kube") }, "^fail: ABSENT .*make kube"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Setenv(StrictEnv, tt.strict)
			got, done := &outcome{TB: t}, make(chan struct{})
			go func() {
				defer close(done)
				tt.test(got)
			}()
			<-done
			require.Regexp(t, tt.want, got.text)
		})
	}
}
