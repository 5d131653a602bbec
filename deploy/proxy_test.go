package deploy_test

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestChartRefusesProxyPassword(t *testing.T) {
	t.Parallel()
	private := "clusterset=prod,cluster=west,via={hub=hub.example.net:443},proxy.url="
	for _, url := range []string{
		"http://u:hunter2@proxy.example.net:3128",
		"u:hunter2@proxy.example.net",
		"http://u:1234#hunter2@proxy.example.net",
		"https://u:1234/hunter2@[2001:db8::1]:3128",
		"http://u%3ahunter2@proxy.example.net",
		"proxy.example.net:3128:u:hunter2",
	} {
		t.Run(url, func(t *testing.T) {
			out, err := helm(t, private+url)
			require.Error(t, err)
			require.Contains(t, out, "proxy.passwordSecret")
			require.NotRegexp(t, "hunter|1234", out)
		})
	}
	for _, url := range []string{"http://proxy.example.net", "HTTP://CORP%5Cu@proxy.example.net:3128/", "https://u@[2001:db8::1]:3128", "http://[::ffff:192.0.2.1]"} {
		t.Run(url, func(t *testing.T) {
			out, err := helm(t, private+url)
			require.NoError(t, err, out)
			require.Contains(t, out, "--proxy="+url)
		})
	}
}
