package export

import (
	"cmp"
	"encoding/json"
	"errors"
	"strings"
	"time"

	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// This file converts the outlier detection of an Istio DestinationRule for the tunnel, Isthmus's proxy between clusters.
// The tunnel ejects a whole cluster after a number of consecutive failures there. It has one threshold, and Istio has three:
//
//   - consecutive5xxErrors counts all 5xx responses.
//   - consecutiveGatewayErrors counts only 502, 503 and 504.
//   - consecutiveLocalOriginFailures counts failed connections, but only with splitExternalLocalOriginErrors. Without
//     that flag, failed connections count for the first two thresholds instead.
//
// The conversion answers two questions, and the rule's owner gets a note wherever the result differs from Istio:
//
//  1. How many failures eject? As many as failed connections would take in Istio (connectionThreshold).
//  2. Which responses are failures? Those that one of the first two thresholds counts (toleratedResponses).
//
// For example, with consecutive5xxErrors: 5 and consecutiveGatewayErrors: 3, Istio ejects after 3 failed connections.
// So the tunnel ejects after 3 failures, each of which is a failed connection or any 5xx response.

// Istio's defaults for the number of consecutive failures, and for the time of an ejection.
const (
	istioFailures = 5
	istioEjection = 30 * time.Second
)

// outlierDetection has the used fields of Istio's type. A threshold of 0 is disabled, and nil means Istio's default.
type outlierDetection struct {
	DeprecatedErrors uint32  `json:"consecutiveErrors"` // stands in for ServerErrors if that is nil
	ServerErrors     *uint32 `json:"consecutive5xxErrors"`
	GatewayErrors    uint32  `json:"consecutiveGatewayErrors"`
	IsSplit          bool    `json:"splitExternalLocalOriginErrors"`
	LocalFailures    *uint32 `json:"consecutiveLocalOriginFailures"`
	BaseEjectionTime string  `json:"baseEjectionTime"`

	// These are read only to note that they have no effect.
	MaxEjected int32 `json:"maxEjectionPercent"`
	MinHealthy int32 `json:"minHealthPercent"`

	invalid error // set if a field has the wrong type
}

// UnmarshalJSON implements json.Unmarshaler. It keeps an error for convert to note, so that the rest of the rule still applies.
func (o *outlierDetection) UnmarshalJSON(text []byte) error {
	type fields outlierDetection // without this method, which would recurse
	o.invalid = json.Unmarshal(text, (*fields)(o))
	return nil
}

// convert returns the tunnel's settings, or nil if the outlier detection is nil or invalid.
func (o *outlierDetection) convert(r *report) *locality.Outliers {
	if o == nil {
		return nil
	}
	if wrongType, ok := errors.AsType[*json.UnmarshalTypeError](o.invalid); ok {
		path := strings.TrimSuffix("spec.trafficPolicy.outlierDetection."+wrongType.Field, ".")
		r.note("outlierDetection is not used: %s is %.40s, want %s", path, wrongType.Value, wrongType.Type.Kind())
		return nil
	}

	o.noteThresholdFields(r)
	failures := int(o.connectionThreshold())
	var tolerates locality.Tolerated
	if failures != 0 { // 0 disables ejection
		o.noteDifferentThresholds(r)
		tolerates = o.toleratedResponses()
	}

	ejection, ok := o.ejectionTime(r)
	if !ok {
		return nil
	}

	limitsEjections := o.MaxEjected%100 != 0 // neither unset nor 100
	if limitsEjections || o.MinHealthy != 0 {
		r.note("maxEjectionPercent and minHealthPercent are not used: an ejected cluster is still tried after all others")
	}
	return &locality.Outliers{Failures: &failures, Tolerates: tolerates, Ejection: ejection}
}

// serverErrorThreshold returns how many 5xx responses eject, or 0 if none do.
func (o *outlierDetection) serverErrorThreshold() uint32 {
	return ptr.Deref(o.ServerErrors, cmp.Or(o.DeprecatedErrors, istioFailures))
}

// connectionThreshold returns how many failed connections eject, or 0 if none do. The tunnel applies it to all failures.
func (o *outlierDetection) connectionThreshold() uint32 {
	if o.IsSplit {
		return ptr.Deref(o.LocalFailures, istioFailures)
	}

	// Failed connections count for both other thresholds, so the lower of the enabled ones ejects.
	serverErrors := o.serverErrorThreshold()
	switch {
	case serverErrors == 0:
		return o.GatewayErrors
	case o.GatewayErrors == 0:
		return serverErrors
	}
	return min(serverErrors, o.GatewayErrors)
}

// toleratedResponses returns the error responses that are no failures, because no enabled threshold counts them.
func (o *outlierDetection) toleratedResponses() locality.Tolerated {
	switch {
	case o.serverErrorThreshold() > 0:
		return "" // none: every 5xx is a failure
	case o.GatewayErrors > 0:
		return locality.TolerateServerErrors // only 502, 503 and 504 are failures
	}
	return locality.TolerateResponses // only connections can fail
}

// noteThresholdFields notes the first field that is ignored, or that has another effect than in Istio.
func (o *outlierDetection) noteThresholdFields(r *report) {
	hasLocalFailures := o.LocalFailures != nil
	hasDeprecated := o.DeprecatedErrors > 0
	usesDeprecated := hasDeprecated && o.ServerErrors == nil && !o.IsSplit

	switch {
	case o.IsSplit && hasLocalFailures && *o.LocalFailures == 0:
		r.note("consecutiveLocalOriginFailures: 0 disables ejection here, while Istio then uses %d", istioFailures)
	case usesDeprecated:
		r.note("consecutiveErrors applies here, while Istio ignores it: write consecutive5xxErrors")
	case hasDeprecated:
		r.note("consecutiveErrors is not used: remove it")
	case hasLocalFailures && !o.IsSplit:
		r.note("consecutiveLocalOriginFailures is not used: set splitExternalLocalOriginErrors")
	}
}

// noteDifferentThresholds notes if Istio would eject after another number of error responses than the tunnel does.
func (o *outlierDetection) noteDifferentThresholds(r *report) {
	// Gateway errors are 5xx too, so a higher threshold for them is never reached.
	serverErrors, gatewayErrors := o.serverErrorThreshold(), o.GatewayErrors
	if serverErrors != 0 {
		gatewayErrors = min(gatewayErrors, serverErrors)
	}

	applied := o.connectionThreshold()
	differs := func(threshold uint32) bool { return threshold != 0 && threshold != applied }
	if differs(serverErrors) || differs(gatewayErrors) {
		r.note("its thresholds differ, and %d applies to all failures: give them the same number", applied)
	}
}

// ejectionTime returns how long a cluster stays ejected. ok is false if baseEjectionTime is invalid.
func (o *outlierDetection) ejectionTime(r *report) (_ time.Duration, ok bool) {
	if o.BaseEjectionTime == "" {
		return istioEjection, true
	}

	d, err := time.ParseDuration(o.BaseEjectionTime)
	if err != nil || d <= 0 {
		r.note("outlierDetection is not used: baseEjectionTime %.80q is not a duration: write one like 30s", o.BaseEjectionTime)
		return 0, false
	}
	if d > locality.MaxEjection {
		r.note("baseEjectionTime is limited to %s", locality.MaxEjection)
		return locality.MaxEjection, true
	}
	return d, true
}
