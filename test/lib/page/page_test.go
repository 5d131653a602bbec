package page

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMissingLines(t *testing.T) {
	const out = "LAST SEEN   TYPE     REASON\n4s (x2 over 9s)   Normal   FailedOver   served by east\n     15 bad release\n"
	for name, tt := range map[string]struct {
		shown   string
		matches bool
	}{
		"narrower columns":   {"LAST SEEN TYPE REASON\n", true},
		"omitted lines":      {"…\n15 bad release\n…\n", true},
		"omitted words":      {"Normal … by east\n", true},
		"another age":        {"1m2s Normal FailedOver\n", true},
		"another reason":     {"4s Normal FailedBack\n", false},
		"a count of uniq":    {"      5 bad release\n", true},
		"another number":     {"5 bad release\n", false},
		"words of two lines": {"FailedOver … bad release\n", false},
	} {
		t.Run(name, func(t *testing.T) {
			require.Equal(t, tt.matches, len(MissingLines(out, tt.shown)) == 0)
		})
	}
}
