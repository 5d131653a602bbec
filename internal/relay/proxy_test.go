package relay

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// malformedProxies have passwords that are not percent-encoded, or are in the wrong place.
var malformedProxies = []string{
	"http://u:1234#hunter@127.0.0.1",
	"http://u:1234?hunter@127.0.0.1",
	"http://u:1234/hunter@127.0.0.1",
	"http://u:x@1234#hunter@127.0.0.1",
	"http://u:1234%hunter@127.0.0.1",
	"http://u%3Ahunter@127.0.0.1",
	"http://127.0.0.1:3128:hunter:1234",
}

func TestProxyRefusesMalformedPassword(t *testing.T) {
	for _, url := range malformedProxies {
		t.Run(url, func(t *testing.T) {
			err := Proxy{URL: url}.Validate()
			require.ErrorContains(t, err, "percent-encode")
			require.NotRegexp(t, "1234|hunter", err.Error())
		})
	}
	u, err := ParseProxyURL("http://CORP%5Cu:1234%23hunter@[2001:db8::1]:3128/")
	require.NoError(t, err)
	password, _ := u.User.Password()
	require.Equal(t, "1234#hunter", password)
}
