package manifest

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	utilyaml "k8s.io/apimachinery/pkg/util/yaml"
	"sigs.k8s.io/yaml"
)

// generator writes manifests in the forms in which YAML 1.1, which Kubernetes reads, and YAML 1.2 may differ.
type generator struct{ *rand.Rand }

// pick returns the first choice in half of the cases, so that most manifests are valid.
func (g generator) pick(choices ...string) string {
	if g.IntN(2) == 0 {
		return choices[0]
	}
	return choices[g.IntN(len(choices))]
}

func (g generator) text() string {
	return g.pick("web", "2024-01-01", "2024-01-01T10:00:00Z", "2024-1-1 1:02:03", "'yes'", `"a\tb\u00e9\x41"`, "1:30", "1.2.3",
		"~", "0o", "=",
		"a b # comment", "!!str 80", "!!binary d2Vi", "größe", "'it''s'", "|\n      a\n      b", ">-\n      a\n      b", "on", "80", "1e3")
}

func (g generator) key() string {
	return g.pick("app", "on", "'on'", "y", "No", "true", "False", "80", "0x50", "010", "1_000", "2024-01-01", "a.b/c", "1.5", "null")
}

func (g generator) number() string {
	return g.pick("80", "0x50", "0120", "0o120", "0b1010000", "8_0", "+80", "80.0", "8e1", "080", "80.5", "'80'", "1:20", "~", "4294967376")
}

func (g generator) truth() string {
	return g.pick("true", "True", "FALSE", "false", "null", "yes", "'true'")
}

func (g generator) service(name string) string {
	selector := g.pick("{app: web}", "*labels", "{<<: *labels, app: other}", "{app: other, <<: *labels}", "{<<: [{app: first}, *labels]}",
		"{app: a, app: b}", "{}")
	return fmt.Sprintf(`apiVersion: v1
kind: Service
metadata:
  name: %s
  namespace: shop
  creationTimestamp: %s
  labels: &labels
    %s: %s
    tier: %s
spec:
  selector: %s
  publishNotReadyAddresses: %s
  ports:
  - {port: %s, targetPort: %s}
`, name, g.pick("null", "2024-01-01T10:00:00Z", "2024-01-01T10:00:00.5+02:00", "2024-01-01"), g.key(), g.text(), g.text(), selector,
		g.truth(), g.number(), g.pick("http", g.number()))
}

func (g generator) slice(name string) string {
	return fmt.Sprintf(`apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: %s, namespace: shop}
addressType: IPv6
ports: [{port: %s}]
endpoints:
- addresses: [%s]
  conditions: {ready: %s}
  deprecatedTopology:
    %s: %s
`, name, g.number(), g.pick("'fd00::1'", "fd00::1", "1:2:3:4:5:6:7:8", "10.0.0.1"), g.truth(), g.key(), g.text())
}

func (g generator) manifest() string {
	var text strings.Builder
	for i := range 1 + g.IntN(2) {
		document := g.pick(g.service(fmt.Sprint("web", i)), g.slice(fmt.Sprint("web", i)))
		if asJSON, err := yaml.YAMLToJSON([]byte(document)); err == nil && g.IntN(5) == 0 {
			document = strings.NewReplacer("/", `\/`, "ö", `\ud83d\ude00`).Replace(string(asJSON)) + "\n"
		}
		text.WriteString(document + g.pick("---\n", "--- # next\n", "...\n---\n", "---\n---\n", ""))
	}
	return strings.ReplaceAll(text.String(), "\n", g.pick("\n", "\r\n"))
}

// decodeAsKubernetes splits a manifest as kubectl does, and decodes each document as an API server does.
func decodeAsKubernetes(text string) (objects []metav1.Object, _ error) {
	decoder := serializer.NewCodecFactory(builtin).UniversalDeserializer()
	reader := utilyaml.NewYAMLReader(bufio.NewReader(strings.NewReader(text)))
	for {
		document, err := reader.Read()
		if errors.Is(err, io.EOF) {
			return objects, nil
		}
		if err == nil {
			document, err = utilyaml.ToJSON(document)
		}
		if err != nil {
			return nil, err
		}
		if string(document) == "null" {
			continue
		}

		object, _, err := decoder.Decode(document, nil, nil)
		if err != nil {
			return nil, err
		}
		objects = append(objects, object.(metav1.Object))
	}
}

// TestManifestsMeanWhatTheyMeanToKubernetes compares the manifests that Kubernetes accepts. The others have no meaning there.
func TestManifestsMeanWhatTheyMeanToKubernetes(t *testing.T) {
	const seeds = 3000
	equal, refused := 0, 0
	for seed := range uint64(seeds) {
		text := generator{rand.New(rand.NewPCG(seed, 0))}.manifest()
		got := parse("a.yaml", []byte(text))
		require.False(t, got.notManifest, "seed %d:\n%s", seed, text)

		want, err := decodeAsKubernetes(text)
		switch {
		case err != nil:
		case len(got.errs) > 0:
			refused++
			require.Positive(t, got.errs[0].Line, "seed %d:\n%s", seed, text)
			require.Regexp(t, `keep one|put that first|put it in quotes|write true|put ---`, got.errs[0].Text, "seed %d:\n%s", seed, text)
		default:
			equal++
			var objects []metav1.Object
			for _, o := range got.objects {
				objects = append(objects, o.value)
			}
			require.Equal(t, want, objects, "seed %d:\n%s", seed, text)
		}
	}
	require.Greater(t, equal, seeds/4)
	require.Greater(t, refused, seeds/50)
}
