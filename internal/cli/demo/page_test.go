package demo

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSwitchOfUnknownCluster(t *testing.T) {
	west := &cluster{name: "west"}
	p := &page{clusters: []*cluster{west}}
	switchOff := func(name string) int {
		w := httptest.NewRecorder()
		p.setSwitch(w, httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/switch?what=cluster&on=false&cluster="+name, nil))
		return w.Code
	}

	require.Equal(t, http.StatusBadRequest, switchOff("eats"))
	require.False(t, west.switches.all.Load())

	require.Equal(t, http.StatusOK, switchOff(""), "west is the default")
	require.True(t, west.switches.all.Load())
}
