//go:build integration

package deploy_test

import (
	"encoding/base64"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

const privateWithProxy = "clusterset=prod,cluster=west,tunnel.enabled=true,podIdentity=false,importServices=false," +
	"via={hub=hub.example.net:443},proxy.url="

func TestChartRendersProxyPasswordOnlyIntoSecret(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ url, wantURL, wantPassword string }{
		{"http://u:hunter2@proxy.example.net:3128", "http://u@proxy.example.net:3128", "hunter2"},
		{"HTTPS://CORP%5Cu:%2Fhunter%232+%25@[2001:db8::1]:3128/", "HTTPS://CORP%5Cu@[2001:db8::1]:3128/", "/hunter#2+%"},
		{"http://u@corp:hunter:$1@2@proxy.example.net", "http://u@corp@proxy.example.net", "hunter:$1@2"},
	} {
		t.Run(tc.url, func(t *testing.T) {
			out, err := helm(t, privateWithProxy+tc.url)
			require.NoError(t, err, out)
			require.NotContains(t, out, "hunter")
			require.Contains(t, out, "--proxy="+tc.wantURL)
			require.Contains(t, out, "passwordFile: /etc/isthmus-proxy/password")
			require.Equal(t, 2, strings.Count(out, "secretName: isthmus-proxy-url"), "the watcher and the tunnel mount it")
			var passwords []string
			for _, object := range decode(t, out) {
				if object.GetKind() == "Secret" && object.GetName() == "isthmus-proxy-url" {
					password, _, _ := unstructured.NestedString(object.Object, "data", "password")
					passwords = append(passwords, password)
				}
			}
			require.Equal(t, []string{base64.StdEncoding.EncodeToString([]byte(tc.wantPassword))}, passwords)
		})
	}
	t.Run("passwordSecret takes precedence", func(t *testing.T) {
		out, err := helm(t, privateWithProxy+"http://u:hunter2@proxy.example.net", "proxy.passwordSecret=mine")
		require.NoError(t, err, out)
		require.NotRegexp(t, "hunter|isthmus-proxy-url", out)
		require.Contains(t, out, "secretName: mine")
	})
}

// TestChartRefusesMalformedProxyPassword: the chart cannot tell where these passwords begin or end.
func TestChartRefusesMalformedProxyPassword(t *testing.T) {
	t.Parallel()
	for _, url := range []string{
		"u:hunter2@proxy.example.net",
		"http://u:1234#hunter2@proxy.example.net",
		"https://u:1234/hunter2@[2001:db8::1]:3128",
		"http://u%3ahunter2@proxy.example.net",
		"http://u:hunter%2@proxy.example.net",
		"proxy.example.net:3128:u:hunter2",
	} {
		t.Run(url, func(t *testing.T) {
			out, err := helm(t, privateWithProxy+url)
			require.Error(t, err)
			require.Contains(t, out, "proxy.passwordSecret")
			require.NotRegexp(t, "hunter|1234", out)
		})
	}
}

func TestChartPassesProxyURL(t *testing.T) {
	t.Parallel()
	for _, url := range []string{"http://proxy.example.net", "HTTP://CORP%5Cu@proxy.example.net:3128/", "https://u@[2001:db8::1]:3128", "http://[::ffff:192.0.2.1]"} {
		t.Run(url, func(t *testing.T) {
			out, err := helm(t, privateWithProxy+url)
			require.NoError(t, err, out)
			require.Contains(t, out, "--proxy="+url)
			require.NotContains(t, out, "isthmus-proxy")
		})
	}
}
