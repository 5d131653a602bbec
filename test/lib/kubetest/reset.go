package kubetest

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/util/wait"
)

// snapshot is the state of a new server. It is taken from etcd and written back there, because without controllers the
// API never finishes deleting a namespace or an object with finalizers.
type snapshot struct {
	values map[string][]byte // by etcd's key
	groups []string          // that the server announces
}

// lateKeys are created by the API server after it has become ready.
var lateKeys = []string{
	"/registry/namespaces/default", "/registry/namespaces/kube-system", "/registry/namespaces/kube-public",
	"/registry/namespaces/kube-node-lease", "/registry/services/specs/default/kubernetes",
}

// ownPrefixes start the keys that the API server keeps up to date by itself.
var ownPrefixes = []string{
	"/registry/apiregistration.k8s.io/", "/registry/flowschemas/", "/registry/prioritylevelconfigurations/",
	"/registry/leases/kube-system/apiserver-", "/registry/peerserverleases/", "/registry/servicecidrs/kubernetes",
	"/registry/configmaps/kube-system/extension-apiserver-", "/registry/configmaps/kube-system/kube-apiserver-",
}

func isOwn(key string) bool {
	return slices.ContainsFunc(ownPrefixes, func(prefix string) bool { return strings.HasPrefix(key, prefix) })
}

// isAdmissionRule reports whether a key is that of a webhook or a policy. Nothing shows when the API server has
// stopped applying one that was deleted.
func isAdmissionRule(key string) bool {
	return strings.HasPrefix(key, "/registry/validating") || strings.HasPrefix(key, "/registry/mutating")
}

func (s *server) takeSnapshot() (*snapshot, error) {
	var initial snapshot
	err := poll("the system's namespaces", func() (bool, error) {
		var err error
		initial.values, err = s.readStore()
		return !slices.ContainsFunc(lateKeys, func(key string) bool { return initial.values[key] == nil }), err
	})
	if err != nil {
		return nil, err
	}
	initial.groups, err = s.groups()
	return &initial, err
}

// maxLeftovers is how many objects a reset changes at most. The API server's caches follow etcd within milliseconds, but
// after thousands of deletions the next test could still see some.
const maxLeftovers = 500

// reset undoes all writes since the snapshot, and reports whether the server is as good as new.
func (s *server) reset() (bool, error) {
	if s.initial == nil || s.isStopped {
		return false, nil
	}
	reusable := true
	// A request of a killed process may still be under way, so only a pass that finds nothing to undo ends the reset.
	err := poll("an empty cluster", func() (bool, error) {
		current, err := s.readStore()
		if err != nil {
			return false, err
		}
		writes := s.initial.undo(current)
		if len(writes) > maxLeftovers || slices.ContainsFunc(slices.Collect(maps.Keys(current)), isAdmissionRule) {
			reusable = false
			return true, nil
		}
		if len(writes) > 0 {
			return false, s.writeStore(writes)
		}
		groups, err := s.groups()
		return slices.Equal(groups, s.initial.groups), err
	})
	return reusable && err == nil, err
}

// undo returns the writes that turn the current contents of etcd into the snapshot.
func (initial *snapshot) undo(current map[string][]byte) []etcdRequest {
	var writes []etcdRequest
	for key := range current {
		if initial.values[key] == nil {
			writes = append(writes, etcdRequest{Delete: &etcdPair{Key: []byte(key)}})
		}
	}
	for key, value := range initial.values {
		if !bytes.Equal(current[key], value) {
			writes = append(writes, etcdRequest{Put: &etcdPair{Key: []byte(key), Value: value}})
		}
	}
	return writes
}

func (s *server) groups() ([]string, error) {
	list, err := s.client.Discovery().ServerGroups()
	if err != nil {
		return nil, fmt.Errorf("API groups: %w", err)
	}
	var names []string
	for _, group := range list.Groups {
		names = append(names, group.Name)
	}
	slices.Sort(names)
	return names, nil
}

func poll(what string, done func() (bool, error)) error {
	err := wait.PollUntilContextTimeout(context.Background(), 50*time.Millisecond, time.Minute, true, func(context.Context) (bool, error) { return done() })
	if err != nil {
		return fmt.Errorf("waiting for %s: %w", what, err)
	}
	return nil
}

// etcdPair and etcdRequest are messages of etcd's JSON gateway.
type etcdPair struct {
	Key      []byte `json:"key"`
	RangeEnd []byte `json:"range_end,omitempty"`
	Value    []byte `json:"value,omitempty"`
}

type etcdRequest struct {
	Put    *etcdPair `json:"request_put,omitempty"`
	Delete *etcdPair `json:"request_delete_range,omitempty"`
}

// readStore returns all objects in etcd that the API server does not maintain.
func (s *server) readStore() (map[string][]byte, error) {
	var response struct {
		Pairs []etcdPair `json:"kvs"`
	}
	if err := s.callEtcd("range", etcdPair{Key: []byte("/registry/"), RangeEnd: []byte("/registry0")}, &response); err != nil {
		return nil, err
	}
	values := map[string][]byte{}
	for _, pair := range response.Pairs {
		if key := string(pair.Key); !isOwn(key) {
			values[key] = pair.Value
		}
	}
	return values, nil
}

func (s *server) writeStore(writes []etcdRequest) error {
	const maxWrites = 128 // in one transaction
	for batch := range slices.Chunk(writes, maxWrites) {
		if err := s.callEtcd("txn", map[string]any{"success": batch}, &struct{}{}); err != nil {
			return err
		}
	}
	return nil
}

func (s *server) callEtcd(method string, request, response any) error {
	body, err := json.Marshal(request)
	if err != nil {
		return err
	}
	reply, err := http.Post(s.etcd+"/v3/kv/"+method, "application/json", bytes.NewReader(body))
	if err != nil {
		return fmt.Errorf("etcd: %w", err)
	}
	defer reply.Body.Close()
	if reply.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(reply.Body)
		return fmt.Errorf("etcd: %s: %s: %s", method, reply.Status, text)
	}
	return json.NewDecoder(reply.Body).Decode(response)
}
