package tunnel

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/internal/serving"
)

func TestMissedReportEndsNoMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var i Incidents
		ejection := []serving.Move{{Kind: serving.Ejection}}
		i.moves.update(map[string][]serving.Move{"a": ejection, "b": ejection})

		time.Sleep(incidentInterval)
		i.moves.update(map[string][]serving.Move{"a": nil})
		require.Equal(t, ejection, i.Moves())

		time.Sleep(incidentsKeptFor)
		i.moves.update(map[string][]serving.Move{"a": nil})
		require.Empty(t, i.Moves(), "the other Pod has gone")
	})
}
