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

func TestMalformedProxyVariable(t *testing.T) {
	t.Setenv("NO_PROXY", ".internal")
	for _, url := range append(malformedProxies, "u:1234%hunter@127.0.0.1", "http://u:1234 hunter@127.0.0.1") {
		t.Run(url, func(t *testing.T) {
			t.Setenv("HTTPS_PROXY", url)
			_, err := Proxy{}.urlFor("hub.example.net:443")
			require.ErrorContains(t, err, "HTTPS_PROXY: ")
			require.NotRegexp(t, "1234|hunter", err.Error())

			u, err := Proxy{}.urlFor("hub.internal:443")
			require.NoError(t, err, "NO_PROXY exempts it")
			require.Nil(t, u)
		})
	}
}

func TestUnusedProxyVariableIsNamed(t *testing.T) {
	closed := listen(t)
	require.NoError(t, closed.Close())
	unused := []string{"HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy"}
	for _, name := range append(unused, "HTTPS_PROXY", "https_proxy") {
		t.Setenv(name, "")
	}
	for _, name := range unused {
		t.Run(name, func(t *testing.T) {
			t.Setenv(name, "http://u:hunter@127.0.0.1:3128")
			_, err := Proxy{}.Dial(t.Context(), closed.Addr().String())
			require.ErrorContains(t, err, name+" is not used: set HTTPS_PROXY")
			require.NotContains(t, err.Error(), "hunter")
		})
	}
}
