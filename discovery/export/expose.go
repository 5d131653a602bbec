package export

import (
	"fmt"
	"hash/crc32"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/isthmus-dns/isthmus/discovery"
)

// This file decides which gateway, an entry point for remote clients, Isthmus creates for an exported Service that has
// none. The section `expose` of watcher.yaml configures that. There are two kinds:
//
//   - A route at a shared Gateway, for an HTTP or gRPC Service: see expose_route.go.
//   - A second Service of type NodePort or LoadBalancer beside the user's, for any Service: see expose_service.go.
//
// The functions only return the desired objects. The caller creates them, and deletes those that are no longer desired.
// So each build must also return the desired objects that exist already, or they would be deleted and recreated in turn.

// Expose configures how remote clusters reach exported Services that have no gateway, and what Isthmus creates for that.
type Expose struct {
	// Tunnel routes such Services through the tunnel, Isthmus's proxy between clusters. Then nothing is created.
	Tunnel bool
	// Type is NodePort or LoadBalancer: a second Service of this type gets the same selector and ports. With "", nothing
	// is created, not even a route.
	Type corev1.ServiceType
	// Class and Annotations are set on the created load balancers.
	Class       string
	Annotations map[string]string
	// SourceRanges are the client CIDRs that a load balancer allows; none: all.
	SourceRanges []string
	// NoNodePorts disables node ports for load balancers, because any client that reaches a node can use them. Some load balancers need
	// them.
	NoNodePorts bool
	// Gateway, if it is set, gets a route for each Service with one HTTP or gRPC port. Type applies to other Services, and to
	// those whose route does not work.
	Gateway Object
}

// Created is an object that Isthmus creates, with its apiVersion and kind.
type Created interface {
	runtime.Object
	metav1.Object
}

// AnnotationCreatedFor is on all objects that Isthmus creates, with the NAMESPACE/NAME of the user's Service.
// Such objects are never exported.
const AnnotationCreatedFor = "isthmus.dev/created-for"

// createdFor returns the Service for which Isthmus has created an object, or "" for a user's object.
func createdFor(o metav1.Object) string { return o.GetAnnotations()[AnnotationCreatedFor] }

// isCreated reports whether the route is marked as created by Isthmus.
func (r *Route) isCreated() bool { return createdFor(r) != "" }

// CreatedName returns the name of what is created for a Service or for one of its EndpointSlices. If the name would be too
// long, it is shortened, and a hash keeps it distinct.
func CreatedName(name string) string {
	const suffix = "-isthmus"
	if len(name)+len(suffix) <= discovery.MaxLabel {
		return name + suffix
	}

	hash := fmt.Sprintf("-%08x", crc32.ChecksumIEEE([]byte(name)))
	return strings.TrimRight(name[:discovery.MaxLabel-len(hash)-len(suffix)], "-.") + hash + suffix
}

// fromExpose returns the desired objects, and the gateways that they provide so far. userAwaitsAddress reports that one of
// the user's own objects, such as an Ingress, waits for an address. The first matching case decides what is desired:
//
//  1. Isthmus has created nothing yet, and the user's object waits: nothing, because that object will be the gateway.
//  2. The created route works: only the route.
//  3. The route may still start to work, and no second Service exists: only the route, for now.
//  4. Otherwise: the second Service, and also the route if one is possible.
func fromExpose(in *serviceState, userAwaitsAddress bool) gatewayResult {
	isOutsideKubernetes := in.entry != nil || in.kind == discovery.KindExternal // entry is an Istio ServiceEntry
	if in.Opts.Expose.Type == "" || isOutsideKubernetes || len(in.Service.Spec.Ports) == 0 {
		return gatewayResult{}
	}

	// Case 1.
	createdRoutes := slices.DeleteFunc(slices.Clone(in.Routes), func(r *Route) bool { return !r.isCreated() })
	hasSecondService := in.Second != nil
	hasCreatedAny := hasSecondService || len(createdRoutes) > 0
	if userAwaitsAddress && !hasCreatedAny {
		return gatewayResult{}
	}

	// Case 2.
	found := fromCreatedRoute(in, createdRoutes)
	if found.hasPath() {
		return found
	}

	// Case 3.
	if !hasSecondService && shouldAwaitRoute(&found, createdRoutes, userAwaitsAddress) {
		return found
	}

	// Case 4. From here on only the second Service is awaited. The route stays in found.create, so that a later build
	// can tell from its status that it works.
	found.awaitsAddress, found.awaitsCreation, found.awaitsRoute = false, false, false
	found.mergeNext(fromCreatedService(in))
	return found
}

// shouldAwaitRoute reports whether it is too early to give up on a route that does not work. ofRoute is the result of
// fromCreatedRoute. Isthmus waits while the route or an address is still to come, unless a Gateway has rejected the route.
func shouldAwaitRoute(ofRoute *gatewayResult, createdRoutes []*Route, userAwaitsAddress bool) bool {
	isRoutePossible := len(ofRoute.create) > 0
	isWaiting := ofRoute.awaitsCreation || ofRoute.awaitsAddress || userAwaitsAddress
	isRejected := slices.ContainsFunc(createdRoutes, func(r *Route) bool { return r.hasCondition("Accepted", isFalse) })
	return isRoutePossible && isWaiting && !isRejected
}
