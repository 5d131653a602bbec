package convert

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

func TestCurrentImportProblem(t *testing.T) {
	event := func(second int64, reason, message string) corev1.Event {
		return corev1.Event{Reason: reason, Message: message, LastTimestamp: metav1.NewTime(time.Unix(second, 0))}
	}
	quota, port := event(10, "ImportProblem", "a quota"), event(30, "ImportProblem", "a port")

	for name, tt := range map[string]struct {
		events []corev1.Event
		want   string
	}{
		"none":                   {},
		"the last of several":    {[]corev1.Event{port, event(20, "Imported", ""), quota, event(40, "Exported", "")}, "a port"},
		"it was repaired":        {[]corev1.Event{quota, event(20, "Imported", "")}, ""},
		"both are of one second": {[]corev1.Event{quota, event(10, "Imported", "")}, "a quota"},
	} {
		t.Run(name, func(t *testing.T) { require.Equal(t, tt.want, currentImportProblem(tt.events)) })
	}
}
