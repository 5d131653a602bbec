package simteams

import (
	"maps"
	"slices"
)

// This file has what autoscalers and administrators do to nodes.

// editNodes changes the nodes of a cluster, and hands them to its watcher.
func (s *simulation) editNodes(c *cluster, change func()) {
	s.mu.Lock()
	change()
	s.mu.Unlock()
	c.feedInfrastructure(s.t)
}

func (s *simulation) addNode(c *cluster) {
	added := &node{region: oneOf(s.random, regions...), isExcluded: s.random.IntN(4) == 0}
	s.tell("%s joins %s in %s; excluded from load balancers: %t", nodeName(len(c.nodes)), c.name, added.region, added.isExcluded)
	s.editNodes(c, func() { c.nodes = append(c.nodes, added) })
	s.wait(tick)
}

func (s *simulation) toggleExclusion(c *cluster) {
	number := oneOf(s.random, c.presentNodes()...)
	n := c.nodes[number]
	s.tell("%s in %s is excluded from load balancers: %t", nodeName(number), c.name, !n.isExcluded)
	s.editNodes(c, func() { n.isExcluded = !n.isExcluded })
}

// removeNode excludes a node from load balancers, moves its Pods to the others, and deletes it. A small cluster first gets a new one.
func (s *simulation) removeNode(c *cluster) {
	number := oneOf(s.random, c.presentNodes()...)
	if len(c.presentNodes()) == initialNodes {
		s.addNode(c)
	}
	others := slices.DeleteFunc(c.presentNodes(), func(other int) bool { return other == number })

	s.tell("%s in %s is drained", nodeName(number), c.name)
	s.editNodes(c, func() { c.nodes[number].isExcluded = true })
	for _, name := range slices.Sorted(maps.Keys(c.services)) {
		s.movePods(target{c.services[name], c, name}, number, others)
	}

	s.tell("%s leaves %s", nodeName(number), c.name)
	s.editNodes(c, func() { c.nodes[number].hasLeft = true })
	s.wait(tick)
}

// movePods replaces a Service's Pods on one node by Pods on the others.
func (s *simulation) movePods(to target, from int, others []int) {
	for {
		i := slices.IndexFunc(to.pods, func(p pod) bool { return p.node == from })
		if i < 0 {
			return
		}

		s.startPodOn(to, oneOf(s.random, others...))
		s.edit(to.cluster, func() { to.pods[i].phase = terminating })
		s.delay()
		s.edit(to.cluster, func() { to.pods = slices.Delete(to.pods, i, i+1) })
	}
}
