//go:build linux

package process

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge"
)

// domainLine is a line of the body of requestReplaceDomains and requestPatchDomains. Agent and edge each hold one at a
// time, because 10,000 domains take 30 MB.
type domainLine struct {
	Host       string            `json:"host"`
	IsRemoved  bool              `json:"removed,omitempty"`
	Namespace  string            `json:"namespace,omitempty"`
	Route      string            `json:"route,omitempty"`
	Challenges map[string]string `json:"challenges,omitempty"`
	KeyPair    api.KeyPair       `json:"key_pair,omitzero"`
	IsIssuing  bool              `json:"issuing,omitempty"`
}

// newDomainLine returns the line for a host. d is nil if it has lost its domain.
func newDomainLine(host string, d *domain) domainLine {
	if d == nil {
		return domainLine{Host: host, IsRemoved: true}
	}

	return domainLine{
		Host:       host,
		Namespace:  d.Namespace,
		Route:      d.Route,
		Challenges: d.Challenges,
		KeyPair:    api.Deref(d.Pair).KeyPair,
		IsIssuing:  d.isIssuing(),
	}
}

// updateDomains sends the process the domains that it lacks. As in update, a process that misses them is replaced.
func (p *instance) updateDomains(ctx context.Context, changes domainChanges) error {
	mayHaveNewer := p.isAdopted && changes.isFromDisk
	if !p.takesDomains.Load() || mayHaveNewer || p.domainSequence == changes.to {
		return nil
	}

	request, byHost := requestPatchDomains, changes.patch

	if p.domainSequence == 0 || p.domainSequence != changes.from {
		request, byHost = requestReplaceDomains, map[string]*domain{}

		for _, d := range changes.listAll() {
			byHost[d.Host] = d
		}
	}

	p.domainSequence = changes.to

	body, out := io.Pipe()
	defer body.Close() // ends the writer

	go func() { out.CloseWithError(writeDomains(out, byHost)) }()

	_, err := p.send(ctx, request, body)

	return err
}

func writeDomains(to io.Writer, byHost map[string]*domain) error {
	buffer := bufio.NewWriterSize(to, 32<<10)
	encoder := json.NewEncoder(buffer)

	for host, d := range byHost {
		if err := encoder.Encode(newDomainLine(host, d)); err != nil {
			return err
		}
	}

	return buffer.Flush()
}

// serveDomains responds when the proxy uses the domains.
func (c *controlServer) serveDomains(w http.ResponseWriter, r *http.Request) {
	c.mu.Lock()
	defer c.mu.Unlock()

	hosts := map[string]bool{}

	for decode := wire.Stream(r.Body); ; {
		var line domainLine

		err := decode(&line)
		if errors.Is(err, io.EOF) {
			break
		}

		// An agent that dies halfway must not remove the domains that it has not sent yet.
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}

		if line.IsRemoved {
			c.proxy.RemoveDomain(line.Host)
			continue
		}

		hosts[line.Host] = true
		c.proxy.SetDomain(edge.Domain{
			Host:       line.Host,
			Namespace:  line.Namespace,
			Route:      line.Route,
			Challenges: line.Challenges,
			KeyPair:    line.KeyPair,
			IsIssuing:  line.IsIssuing,
		})
	}

	if r.Pattern == requestReplaceDomains {
		c.proxy.KeepDomains(hosts)
	}
}
