package export_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"github.com/isthmus-dns/isthmus/discovery/export"
)

func TestOwnSourceRangesGetANote(t *testing.T) {
	const office, inSpec, inAnnotation = "198.51.100.0/24", "spec.loadBalancerSourceRanges", corev1.AnnotationLoadBalancerSourceRangesKey
	v4, v6 := point("192.0.2.9", ""), point("2001:db8::9", "")
	points := func(all ...corev1.LoadBalancerIngress) []corev1.LoadBalancerIngress { return all }

	for name, tt := range map[string]struct {
		points                    []corev1.LoadBalancerIngress
		spec, annotation, gateway string
		requiresTunnel            bool
		want                      string // in the note; "" for none
	}{
		"no ranges":                     {points: points(v4)},
		"field":                         {points: points(v4), spec: office, want: inSpec},
		"annotation":                    {points: points(v4), annotation: office + ", 10.0.0.0/8", want: inAnnotation},
		"empty annotation":              {points: points(v4), annotation: " "},
		"invalid annotation":            {points: points(v4), annotation: "office,,", want: inAnnotation},
		"field before annotation":       {points: points(v4), spec: "0.0.0.0/0", annotation: office},
		"everyone":                      {points: points(v4), annotation: office + ", 0.0.0.0/0"},
		"everyone in halves":            {points: points(v4), spec: "128.0.0.0/1 0.0.0.0/1"},
		"half, and parts of it":         {points: points(v4), spec: "0.0.0.0/2 0.0.0.0/1 64.0.0.0/2", want: inSpec},
		"everyone in another family":    {points: points(v4), spec: office + " ::/0", want: inSpec},
		"limits in an unused family":    {points: points(v4), spec: "0.0.0.0/0 2001:db8::/32"},
		"dual stack, one limited":       {points: points(v4, v6), spec: "0.0.0.0/0 2001:db8::/32", want: inSpec},
		"dual stack, both limited":      {points: points(v4, v6), spec: office + " 2001:db8::/32", want: inSpec},
		"dual stack, everyone":          {points: points(v4, v6), spec: "0.0.0.0/0"},
		"IPv6, everyone":                {points: points(v6), spec: "::/0"},
		"host name":                     {points: points(point("", "LB.example.com")), spec: office, want: inSpec},
		"no address yet":                {spec: office},
		"chosen by keyword":             {points: points(v4), spec: office, gateway: "loadBalancer", want: inSpec},
		"chosen by address":             {points: points(v4), spec: office, gateway: "192.0.2.9", want: inSpec},
		"another gateway":               {points: points(v4), spec: office, gateway: "192.0.2.1"},
		"tunnel":                        {points: points(v4), spec: office, gateway: "tunnel"},
		"tunnel for the entire cluster": {points: points(v4), spec: office, requiresTunnel: true},
	} {
		t.Run(name, func(t *testing.T) {
			svc := service(loadBalancer(tt.points...), annotate(inAnnotation, tt.annotation))
			svc.Spec.LoadBalancerSourceRanges = strings.Fields(tt.spec)
			if tt.gateway != "" {
				svc.Annotations[export.AnnotationGateway] = tt.gateway
			}

			got := export.Build(export.Input{
				Service: svc, Slices: []*discoveryv1.EndpointSlice{slice(pod{ip: "10.244.0.1"})},
				Opts: export.Options{RequireTunnel: tt.requiresTunnel},
			})
			require.NotNil(t, got.Service)
			if tt.want == "" {
				require.Empty(t, got.Notes)
				return
			}
			require.Len(t, got.Notes, 1)
			require.Contains(t, got.Notes[0].Error(), tt.want)
		})
	}
}
