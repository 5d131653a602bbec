package tunnel

import "time"

// faultShownFor is how long an ejection counts after its last failure. Without clients, nothing shows that it still applies.
const faultShownFor = time.Minute

// Fault is a TCP port of a service whose servers fail, although the table calls them ready.
type Fault struct {
	Service string `json:"service"`
	Port    uint16 `json:"port"`
	Cluster string `json:"cluster,omitempty"` // "": all
	Refuses bool   `json:"refuses,omitempty"` // as opposed to replying with errors, or not at all
}

// Faults returns the current ones, in no order. That of one member is not the service's.
func (p *Process) Faults() []Fault {
	all := []Fault{}
	for _, o := range p.tunnel.Outliers(faultShownFor) {
		if o.Target.Member == "" && !o.Target.UDP {
			all = append(all, Fault{o.Target.Service, o.Target.Port, o.Cluster, o.Refuses})
		}
	}
	p.listeners.mu.Lock()
	defer p.listeners.mu.Unlock()
	for to, state := range p.listeners.suspects {
		if state == confirmed && to.Member == "" {
			all = append(all, Fault{to.Service, to.Port, to.Cluster, true})
		}
	}
	return all[:min(len(all), MaxTrafficRows)]
}
