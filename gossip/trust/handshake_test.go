package trust_test

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/gossip/trust"
)

func TestHandshakeRemedy(t *testing.T) {
	const forCertificates, forPath = "from the same CA", "TCP connects, but TLS fails"
	for name, tt := range map[string]struct {
		err  error
		want string
	}{
		"closed":          {io.EOF, forPath},
		"another server":  {&trust.RefusedError{Reason: trust.ReasonNotSPIFFE}, forPath},
		"another cluster": {&trust.RefusedError{Reason: trust.ReasonWrongIdentity}, forPath},
		"another CA":      {&trust.RefusedError{Reason: trust.ReasonWrongRoot, Issuer: strings.Repeat("x", 60_000)}, forCertificates},
		"expired":         {&trust.RefusedError{Reason: trust.ReasonExpired}, forCertificates},
	} {
		t.Run(name, func(t *testing.T) {
			err := fmt.Errorf("w0.east: %w", trust.HandshakeError(tt.err))
			require.ErrorIs(t, err, tt.err)
			require.Less(t, len(err.Error()), 1100)
			require.Contains(t, trust.HandshakeRemedy(err), tt.want)
		})
	}

	revoked := trust.HandshakeError(&trust.RefusedError{Reason: trust.ReasonRevoked, Err: trust.ErrRevoked})
	require.Empty(t, trust.HandshakeRemedy(revoked))
	require.Empty(t, trust.HandshakeRemedy(io.EOF), "it is not the error of a handshake")
}
