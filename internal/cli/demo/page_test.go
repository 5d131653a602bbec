package demo

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMistypedSwitch(t *testing.T) {
	west := &cluster{name: "west"}
	p := &page{clusters: []*cluster{west}}
	switchOff := func(query string) int {
		w := httptest.NewRecorder()
		p.setSwitch(w, httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/switch?on=false&"+query, nil))
		return w.Code
	}

	for _, query := range []string{"cluster=eats", "what=clutser"} {
		require.Equal(t, http.StatusBadRequest, switchOff(query))
		require.False(t, west.switches.gateway.Load())
	}

	require.Equal(t, http.StatusOK, switchOff(""), "the default is west's gateway")
	require.True(t, west.switches.gateway.Load())
}
