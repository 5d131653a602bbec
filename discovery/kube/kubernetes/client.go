//go:build !demo

// Package kubernetes is the part of client-go that knows all built-in kinds. It takes a third of the first build. The binary that `make
// demo` builds has no API server, so the build tag demo replaces this package with its types.
package kubernetes

import (
	"context"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/scheme"
	typedcorev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/tools/record"
)

// Interface is that of client-go.
type Interface = kubernetes.Interface

// NewForConfig makes a client.
var NewForConfig = kubernetes.NewForConfig

// Recorder writes Events.
type Recorder = record.EventRecorder

// Record makes a Recorder that works until stop is called. It calls written after each Event that is new.
func Record(ctx context.Context, client Interface, source corev1.EventSource, written func(error)) (events Recorder, stop func()) {
	correlation := record.CorrelatorOptions{KeyFunc: aggregationKeys, SpamKeyFunc: spamKey}
	broadcaster := record.NewBroadcaster(record.WithContext(ctx), record.WithCorrelatorOptions(correlation))
	broadcaster.StartRecordingToSink(sink{&typedcorev1.EventSinkImpl{Interface: client.CoreV1().Events("")}, written})
	return broadcaster.NewRecorder(scheme.Scheme, source), broadcaster.Shutdown
}

// distinction returns the message of an Event about a move of traffic, and otherwise "". client-go combines the Events of an object after
// 10 with one reason, and drops them after 25. Moves are the record of an incident, and their writer has its own limits.
func distinction(e *corev1.Event) string {
	if slices.Contains([]string{"FailedOver", "FailedBack", "TrafficMoved"}, e.Reason) {
		return e.Message
	}
	return ""
}

func aggregationKeys(e *corev1.Event) (group, member string) {
	group, member = record.EventAggregatorByReasonFunc(e)
	return group + distinction(e), member
}

func spamKey(e *corev1.Event) string {
	o := e.InvolvedObject
	return fmt.Sprintln(o.Kind, o.Namespace, o.Name, o.UID, e.Type, distinction(e))
}

type sink struct {
	*typedcorev1.EventSinkImpl
	written func(error)
}

func (s sink) Create(e *corev1.Event) (*corev1.Event, error) {
	out, err := s.EventSinkImpl.Create(e)
	s.written(err)
	return out, err
}
