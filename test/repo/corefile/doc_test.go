// Package corefile starts every Corefile that a reader of this repository may copy: in Markdown files, in manifests,
// and in files of that name. It uses the real binary, and substitutes only addresses and file names.
package corefile

import (
	"testing"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
)

func TestMain(m *testing.M) { cluster.Main(m) }
