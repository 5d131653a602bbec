package mirror

import (
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
)

func TestContainersOverrideRestartPolicy(t *testing.T) {
	never, always := new(corev1.ContainerRestartPolicyNever), new(corev1.ContainerRestartPolicyAlways)
	rules := []corev1.ContainerRestartRule{{Action: corev1.ContainerRestartRuleActionRestart}}
	for name, tt := range map[string]struct {
		policy     corev1.RestartPolicy
		containers []corev1.Container
		// hasFinished is for a Pod whose containers have all terminated.
		mayEnd, hasFinished bool
	}{
		"a server":             {"", []corev1.Container{{}}, false, false},
		"a Job":                {corev1.RestartPolicyNever, []corev1.Container{{}}, true, true},
		"a Job that retries":   {corev1.RestartPolicyOnFailure, []corev1.Container{{}}, true, false},
		"no container returns": {corev1.RestartPolicyAlways, []corev1.Container{{RestartPolicy: never}}, true, true},
		"one of two returns":   {corev1.RestartPolicyNever, []corev1.Container{{}, {RestartPolicy: always}}, false, false},
		"a rule may restart":   {corev1.RestartPolicyNever, []corev1.Container{{RestartPolicy: never, RestartPolicyRules: rules}}, true, false},
	} {
		pod := &corev1.Pod{Spec: corev1.PodSpec{RestartPolicy: tt.policy, Containers: tt.containers}}
		require.Equal(t, tt.mayEnd, podChange(pod).Pod.MayEnd, name)
		pod.Status.ContainerStatuses = []corev1.ContainerStatus{{State: corev1.ContainerState{Terminated: &corev1.ContainerStateTerminated{}}}}
		require.Equal(t, tt.hasFinished, podChange(pod).Pod == nil, name)
	}
}
