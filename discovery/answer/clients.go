package answer

import (
	"fmt"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/model/access"
)

// Access says whether one cluster's export admits the client of Question.As.
type Access struct {
	Cluster string `json:"cluster"`
	Client  string `json:"client"`
	Verdict string `json:"verdict"` // allowed, audited or denied
	Reason  string `json:"reason"`
	// Unenforced reports that the export does not use the tunnel, so the client can connect whatever the verdict is.
	Unenforced bool `json:"unenforced,omitempty"`
}

// explainAccess returns the verdict of each export for a client.
func explainAccess(e *discovery.Entry, text string, records []*discovery.Cluster) (all []Access, _ error) {
	client, err := access.ParseClient(text)
	if err != nil {
		return nil, detailedError{ErrQuestion, fmt.Sprintf("as %.255q %v", text, err)}
	}
	if from := discovery.FindCluster(records, client.Cluster); from != nil && !from.Knows(discovery.Identifying) {
		client = access.Client{Cluster: client.Cluster, Unidentified: access.Disabled}
	}
	for _, c := range e.Candidates {
		v := c.Service.Policy(c.Cluster).Decide(client)
		all = append(all, Access{Cluster: c.Cluster, Client: text, Verdict: v.Outcome, Reason: v.Reason, Unenforced: !c.Service.Tunnel})
	}
	return all, nil
}
