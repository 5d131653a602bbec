package install

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"github.com/santhosh-tekuri/jsonschema/v6/kind"
	"golang.org/x/mod/module"
	"golang.org/x/mod/semver"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

// checkVersion drops stored values that this version does not know. It returns an error if a newer version connected the cluster,
// unless --downgrade is set.
func (f *fleet) checkVersion(c *cluster) error {
	if isOlder(f.Version, c.cliVersion) && !f.Downgrade {
		return fmt.Errorf("connected by isthmus %s, which is newer than this binary (%s): use that version, or pass --downgrade", c.cliVersion, f.Version)
	}
	dropped, err := dropUnknown(c.values)
	if len(dropped) > 0 {
		f.report(c, "dropping stored values that this version of isthmus does not know: %s", strings.Join(dropped, ", "))
	}
	return err
}

// isOlder reports whether a version precedes another. Versions such as "(devel)" and "latest" are not ordered.
func isOlder(version, than string) bool {
	return semver.IsValid(version) && semver.IsValid(than) && semver.Compare(version, than) < 0
}

// dropUnknown removes the values that the chart's schema refuses, and returns their names.
func dropUnknown(values map[string]any) (dropped []string, err error) {
	schema, _, err := compileSchema()
	if err != nil {
		return nil, err
	}
	for {
		var refused *jsonschema.ValidationError
		if !errors.As(schema.Validate(values), &refused) {
			return dropped, nil
		}
		path := invalidPath(refused)
		if len(path) == 0 { // something is missing, which the user may give now
			return dropped, nil
		}
		removePath(values, path)
		dropped = append(dropped, strings.Join(path, "."))
	}
}

// invalidPath returns the path of an invalid value. Among the alternatives of a oneOf, the deepest error belongs to the intended one.
func invalidPath(e *jsonschema.ValidationError) []string {
	path := e.InstanceLocation
	if unknown, ok := e.ErrorKind.(*kind.AdditionalProperties); ok {
		path = append(slices.Clone(path), slices.Min(unknown.Properties))
	}
	for _, cause := range e.Causes {
		if inner := invalidPath(cause); len(inner) > len(path) {
			path = inner
		}
	}
	return path
}

// removePath deletes a value from nested maps and slices.
func removePath(from any, path []string) any {
	switch from := from.(type) {
	case map[string]any:
		if len(path) == 1 {
			delete(from, path[0])
		} else {
			from[path[0]] = removePath(from[path[0]], path[1:])
		}
	case []any:
		i, _ := strconv.Atoi(path[0])
		if len(path) == 1 {
			return slices.Delete(from, i, i+1)
		}
		from[i] = removePath(from[i], path[1:])
	}
	return from
}

// chooseImage sets the image: --image, else the release's, else the installed one, else another cluster's.
func (f *fleet) chooseImage(c *cluster) error {
	used, _, _ := unstructured.NestedString(c.values, "image", "repository")
	switch {
	case f.Image != "":
		c.set(imageValues(f.Image), "image")
	case f.Released != "" && (used == "" || used == imageValues(f.Released)["repository"]): // the user's own registry stays
		c.set(imageValues(f.Released), "image")
	case used == "":
		for _, other := range f.clusters { // a new cluster gets what those before it have
			if same, found, _ := unstructured.NestedMap(other.values, "image"); found {
				c.set(same, "image")
				return nil
			}
		}
		return errors.New("--image is missing: in a clone of Isthmus, run `" + buildCommand + "`, and pass that name with --image")
	}
	return nil
}

// imageValues splits an image reference into the chart's values.
func imageValues(name string) map[string]any {
	name, digest, _ := strings.Cut(name, "@")
	tag := ""
	if i := strings.LastIndex(name, ":"); i > strings.LastIndex(name, "/") {
		name, tag = name[:i], name[i+1:]
	} else if digest == "" {
		tag = "latest" // as everywhere; the chart's default is its own version
	}
	return map[string]any{"repository": name, "tag": tag, "digest": digest}
}

// checkImage returns an error if the chosen image is older than the installed one, or than this binary. A binary with a pseudo-version
// is not compared.
func (f *fleet) checkImage(c *cluster) error {
	tag, _, _ := unstructured.NestedString(c.values, "image", "tag")
	was, _, _ := unstructured.NestedString(c.previous.values, "image", "tag")
	switch {
	case f.Downgrade:
		return nil
	case isOlder(tag, was):
		return fmt.Errorf("the image %s is older than %s, which is installed: set a newer one with --image, or pass --downgrade", tag, was)
	case isOlder(tag, f.Version) && !module.IsPseudoVersion(f.Version):
		return fmt.Errorf("the image %s may not support the configuration of the newer isthmus %s: set an image of %[2]s with --image, or pass --downgrade", tag, f.Version)
	}
	return nil
}
