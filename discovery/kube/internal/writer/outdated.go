package writer

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/managed"
)

// Outdated is a service whose created objects are not in the desired state.
type Outdated struct {
	Service discovery.Key
	Setting string
	Since   time.Time
	Problem string // of the last attempt to write; "" if there was none
	Remedy  string // how to fix it; "" if the problem says so

	terminating bool // the namespace is being deleted: nothing is wrong
}

// Outdated returns the services whose created objects are not in the desired state, oldest first.
func (c *Writer) Outdated() []Outdated {
	c.mu.Lock()
	defer c.mu.Unlock()
	var out []Outdated
	for _, o := range c.outdated {
		if !o.terminating {
			out = append(out, o)
		}
	}
	slices.SortFunc(out, func(a, b Outdated) int { return cmp.Or(a.Since.Compare(b.Since), cmp.Compare(a.Service, b.Service)) })
	return out
}

// setOutdated records that a service is out of date, and returns for how long it has been. Nil marks it up to date.
func (c *Writer) setOutdated(service discovery.Key, now *Outdated) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now == nil {
		delete(c.outdated, service)
		return 0
	}
	now.Service = service
	now.Since = time.Now()
	if before, known := c.outdated[service]; known {
		now.Since = before.Since
		if now.Problem == "" && now.Setting == before.Setting {
			now.Problem, now.Remedy, now.terminating = before.Problem, before.Remedy, before.terminating // until it is tried again
		}
	}
	c.outdated[service] = *now
	return time.Since(now.Since)
}

// recordFailure records and logs why the objects of a service were not written, and requeues the service so that its owner gets an Event.
func (c *Writer) recordFailure(service discovery.Key, setting string, err error) {
	c.log.Warn("objects of a service not written, retrying", "service", string(service), "setting", setting, "error", err)
	c.setOutdated(service, &Outdated{
		Setting: setting, Problem: errorMessage(err), Remedy: remedyFor(setting, err), terminating: apierrors.HasStatusCause(err, corev1.NamespaceTerminatingCause),
	})
	c.config.Failed(service)
}

// FailureMessage returns the remedy, or else the error, of the last failed write of a setting's objects for a service.
func (c *Writer) FailureMessage(setting string, service discovery.Key) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	o := c.outdated[service]
	if o.Setting != setting {
		return ""
	}
	return cmp.Or(o.Remedy, o.Problem)
}

// errorMessage returns the API server's message without the object's name, so that all writes that a quota rejects have the same one.
func errorMessage(err error) string {
	if _, text, found := strings.Cut(err.Error(), " is forbidden: "); found && apierrors.IsForbidden(err) {
		return text
	}
	return err.Error()
}

// remedyFor returns how to give a setting what it lacks, or "" if err has no known remedy.
func remedyFor(setting string, err error) string {
	var status apierrors.APIStatus
	if apierrors.IsNotFound(err) && errors.As(err, &status) && status.Status().Details != nil && status.Status().Details.Kind == "serviceimports" {
		return "install the CRD ServiceImport of the Multi-Cluster Services API: `kubectl apply -f " + importCRD + "`"
	}
	if errors.Is(err, errReverted) {
		return "find the controller: `kubectl get -o yaml --show-managed-fields` shows the manager of each field"
	}
	if !apierrors.IsForbidden(err) || !strings.Contains(err.Error(), "forbidden: User ") { // quotas and policies forbid, too
		return ""
	}
	return "the watcher lacks the RBAC permission: " + managed.PermissionRemedy(setting)
}

// importCRD is the newest one that discovery/virtual knows.
const importCRD = "https://raw.githubusercontent.com/kubernetes-sigs/mcs-api/v0.5.2/config/crd/multicluster.x-k8s.io_serviceimports.yaml"
