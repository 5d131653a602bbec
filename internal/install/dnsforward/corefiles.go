package dnsforward

import (
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/internal/install/corefile"
	"github.com/isthmus-dns/isthmus/internal/install/kubeclient"
)

// dnsServer is a CoreDNS of the cluster, or a NodeLocal DNSCache, as its Deployment or DaemonSet describes it.
type dnsServer struct {
	kind, name string
	cache      bool // NodeLocal DNSCache, which is CoreDNS with a few plugins
	selector   string
	template   corev1.PodTemplateSpec
	container  *corev1.Container // of the template
	corefile   string            // its path in the container
	reloads    bool              // it has the reload plugin
}

func (s *dnsServer) String() string { return s.kind + " " + s.name }

// dnsServers returns the DNS servers that the cluster's Pods query.
func (e *Editor) dnsServers(ctx context.Context) (all []*dnsServer, err error) {
	if p := e.Platform(); p == kubeclient.GKE || p == kubeclient.GKEAutopilot { // GKE generates their Corefiles from the ConfigMap kube-dns
		return nil, nil
	}
	add := func(kind, name string, selector *metav1.LabelSelector, template corev1.PodTemplateSpec) {
		s := &dnsServer{kind: kind, name: name, selector: metav1.FormatLabelSelector(selector), template: template}
		for i := range template.Spec.Containers {
			s.container = &template.Spec.Containers[i]
			args := slices.Concat(s.container.Command, s.container.Args)
			if _, s.cache = flagValue(args, "localip"); s.cache {
				if s.corefile, _ = flagValue(args, "basecorefile"); s.corefile == "" {
					s.corefile = "/etc/coredns/Corefile.base" // node-cache's default
				}
			} else if template.Labels["k8s-app"] == "kube-dns" || name == "coredns" {
				s.corefile, _ = flagValue(args, "conf")
			}
			if s.corefile != "" {
				all = append(all, s)
				return
			}
		}
	}
	apps := e.Client.AppsV1()
	deployments, err := apps.Deployments(metav1.NamespaceSystem).List(ctx, metav1.ListOptions{})
	if err != nil {
		return nil, err
	}
	for _, d := range deployments.Items {
		add("Deployment", d.Name, d.Spec.Selector, d.Spec.Template)
	}
	daemons, err := apps.DaemonSets(metav1.NamespaceSystem).List(ctx, metav1.ListOptions{})
	if err != nil {
		return nil, err
	}
	for _, d := range daemons.Items {
		add("DaemonSet", d.Name, d.Spec.Selector, d.Spec.Template)
	}
	return all, nil
}

// flagValue returns the value of a flag in a container's arguments.
func flagValue(args []string, name string) (string, bool) {
	for i, arg := range args {
		given, value, joined := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		switch {
		case given != name || !strings.HasPrefix(arg, "-"):
		case joined:
			return value, true
		case i+1 < len(args):
			return args[i+1], true
		}
	}
	return "", false
}

// configMapSource returns the ConfigMap and key that are mounted at a path in the container, "" if none is.
func (s *dnsServer) configMapSource(file string) (name, key string) {
	for _, m := range s.container.VolumeMounts {
		i := slices.IndexFunc(s.template.Spec.Volumes, func(v corev1.Volume) bool { return v.Name == m.Name && v.ConfigMap != nil })
		if i < 0 || path.Clean(m.MountPath) != path.Dir(file) || m.SubPath != "" {
			continue
		}
		from := s.template.Spec.Volumes[i].ConfigMap
		if len(from.Items) == 0 {
			return from.Name, path.Base(file)
		}
		for _, item := range from.Items {
			if item.Path == path.Base(file) {
				return from.Name, item.Key
			}
		}
	}
	return "", ""
}

// dnsFile is a Corefile, or a file that it imports, stored in a ConfigMap.
type dnsFile struct {
	*corefile.File
	err    error // the parse error, if any
	config *corev1.ConfigMap
	key    string
	own    bool // the file holds only our block
}

func (t *dnsFile) String() string { return t.key + " in the ConfigMap " + t.config.Name }

// corefiles returns the Corefile of a DNS server, and the files that it imports blocks from.
func (e *Editor) corefiles(ctx context.Context, s *dnsServer) (all []*dnsFile, err error) {
	add := func(config *corev1.ConfigMap, key string, own bool) {
		t := &dnsFile{config: config, key: key, own: own}
		if t.File, t.err = corefile.Parse(config.Data[key]); t.err != nil {
			t.err = fmt.Errorf("%s: %w", t, t.err)
		}
		all = append(all, t)
	}
	name, key := s.configMapSource(s.corefile)
	if name == "" {
		return nil, nil
	}
	configs := e.Client.CoreV1().ConfigMaps(metav1.NamespaceSystem)
	config, err := configs.Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return nil, err
	}
	add(config, key, false)
	if all[0].err != nil {
		return all, nil
	}
	s.reloads = all[0].Has("reload")
	for _, pattern := range all[0].Imports {
		if !path.IsAbs(pattern) {
			pattern = path.Join(path.Dir(s.corefile), pattern)
		}
		name, pattern := s.configMapSource(pattern)
		if name == "" {
			continue
		}
		config, err := configs.Get(ctx, name, metav1.GetOptions{})
		if apierrors.IsNotFound(err) {
			config = &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: name, Namespace: metav1.NamespaceSystem, Labels: ownLabels}}
		} else if err != nil {
			return nil, err
		}
		own := strings.Replace(pattern, "*", "isthmus", 1)
		if own != pattern {
			add(config, own, true)
		}
		for _, key := range slices.Sorted(maps.Keys(config.Data)) {
			if fits, _ := path.Match(pattern, key); fits && key != own {
				add(config, key, false)
			}
		}
	}
	return all, nil
}

// ownLabels mark objects that connect creates outside the namespace isthmus.
var ownLabels = map[string]string{"app.kubernetes.io/part-of": "isthmus"}

// saveDNSFile writes a file's new text to its ConfigMap. A key or ConfigMap that connect created is deleted once it is empty.
func (e *Editor) saveDNSFile(ctx context.Context, t *dnsFile, next string) (err error) {
	configs := e.Client.CoreV1().ConfigMaps(metav1.NamespaceSystem)
	if t.config.Data == nil {
		t.config.Data = map[string]string{}
	}
	t.config.Data[t.key] = next
	if t.own && strings.TrimSpace(next) == "" {
		delete(t.config.Data, t.key)
	}
	switch created := t.config.Labels["app.kubernetes.io/part-of"] == "isthmus"; {
	case len(t.config.Data) == 0 && created:
		err = configs.Delete(ctx, t.config.Name, metav1.DeleteOptions{})
	case t.config.ResourceVersion == "":
		_, err = configs.Create(ctx, t.config, metav1.CreateOptions{FieldManager: kubeclient.FieldManager})
	default:
		var saved *corev1.ConfigMap
		if saved, err = configs.Update(ctx, t.config, metav1.UpdateOptions{FieldManager: kubeclient.FieldManager}); err == nil {
			*t.config = *saved // which other files share
		}
	}
	return err
}
