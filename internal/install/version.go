package install

import (
	"errors"
	"fmt"
	"strings"

	"golang.org/x/mod/module"
	"golang.org/x/mod/semver"

	"github.com/isthmus-dns/isthmus/internal/install/kubeclient"
	"github.com/isthmus-dns/isthmus/internal/install/values"
)

// checkVersion drops stored values that this version does not know. It returns an error if a newer version connected the cluster,
// unless --downgrade is set.
func (f *fleet) checkVersion(c *cluster) error {
	if isOlder(f.Version, c.cliVersion) && !f.Downgrade {
		return fmt.Errorf("connected by isthmus %s, which is newer than this binary (%s): use that version, or pass --downgrade", c.cliVersion, f.Version)
	}
	dropped, err := values.DropUnknown(c.values)
	if len(dropped) > 0 {
		f.report(c, "dropping stored values that this version of isthmus does not know: %s", strings.Join(dropped, ", "))
	}
	return err
}

// isOlder reports whether a version precedes another. Versions such as "(devel)" and "latest" are not ordered.
func isOlder(version, than string) bool {
	return semver.IsValid(version) && semver.IsValid(than) && semver.Compare(version, than) < 0
}

// chooseImage sets the image: --image, else the release's, else the installed one, else another cluster's.
func (f *fleet) chooseImage(c *cluster) error {
	used := values.ImageRepository.Get(c.values)
	switch {
	case f.Image != "":
		values.Image.Set(c.values, values.SplitImage(f.Image))
	case f.Released != "" && (used == "" || used == values.SplitImage(f.Released)["repository"]): // the user's own registry stays
		values.Image.Set(c.values, values.SplitImage(f.Released))
	case used == "":
		for _, other := range f.clusters { // a new cluster gets what those before it have
			if same, found := values.Image.Lookup(other.values); found {
				values.Image.Set(c.values, same)
				return nil
			}
		}
		return errors.New("--image is missing: in a clone of Isthmus, run `" + kubeclient.BuildCommand + "`, and pass that name with --image")
	}
	return nil
}

// checkImage returns an error if the chosen image is older than the installed one, or than this binary. A binary with a pseudo-version
// is not compared.
func (f *fleet) checkImage(c *cluster) error {
	switch tag, was := values.ImageTag.Get(c.values), values.ImageTag.Get(c.previous.values); {
	case f.Downgrade:
		return nil
	case isOlder(tag, was):
		return fmt.Errorf("the image %s is older than %s, which is installed: set a newer one with --image, or pass --downgrade", tag, was)
	case isOlder(tag, f.Version) && !module.IsPseudoVersion(f.Version):
		return fmt.Errorf("the image %s may not support the configuration of the newer isthmus %s: set an image of %[2]s with --image, or pass --downgrade", tag, f.Version)
	}
	return nil
}
