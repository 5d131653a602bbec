//go:build integration

package convert_test

import (
	"testing"

	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

func TestMain(m *testing.M) {
	defer kubetest.Share()()
	m.Run()
}
