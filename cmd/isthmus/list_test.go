package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/internal/status/api"
)

func TestListEncryption(t *testing.T) {
	var out strings.Builder
	serviceTable(&out, nil, []api.Service{{Namespace: "shop", Name: "web", Clusters: []api.Exported{
		{Cluster: "east", Encrypted: new(true)}, {Cluster: "north", Encrypted: new(false)}, {Cluster: "unknown"},
	}}})
	require.Equal(t, "NAMESPACE\tNAME\nshop\tweb\n\nencrypted: shop/web in east\nnot encrypted: shop/web in north\n", out.String())
}
