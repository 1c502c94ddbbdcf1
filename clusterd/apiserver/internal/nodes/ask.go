package nodes

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

const (
	agentTimeout     = 4 * time.Second
	maxAgentResponse = 4 << 20
)

// askAll calls ask for all nodes at once, and passes the answers to add, one at a time. It returns the nodes that
// have not answered, in the order of nodes.
func askAll[Node, Answer any](nodes []Node, ask func(Node) (Answer, error), add func(Node, Answer)) (silent []Node) {
	var mu sync.Mutex
	var wg sync.WaitGroup

	hasAnswered := make([]bool, len(nodes))
	for i, node := range nodes {
		wg.Go(func() {
			answer, err := ask(node)
			if err != nil {
				return
			}

			mu.Lock()
			defer mu.Unlock()

			hasAnswered[i] = true

			add(node, answer)
		})
	}

	wg.Wait()

	for i, node := range nodes {
		if !hasAnswered[i] {
			silent = append(silent, node)
		}
	}

	return silent
}

// readFromAgent reads a JSON response of a node's agent into out.
func (m *Manager) readFromAgent(ctx context.Context, node, path string, out any) error {
	return m.readFromAgentWithin(ctx, agentTimeout, node, path, out)
}

func (m *Manager) readFromAgentWithin(ctx context.Context, timeout time.Duration, node, path string, out any) error {
	return m.callAgent(ctx, timeout, node, path, nil, out)
}

// callAgent sends a GET, or a POST if there is a query.
func (m *Manager) callAgent(
	ctx context.Context, timeout time.Duration, node, path string, query, out any,
) (err error) {
	defer func() {
		if err != nil {
			m.Log.Debug("request to an agent failed", "node", node, "path", path, "error", err)
		}
	}()

	// The Ref is only the subject of an error. Nodes have no namespace.
	client, err := m.getAgentClient(state.Nodes.Ref("", node), node)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	method := http.MethodGet

	var body io.Reader

	if query != nil {
		method = http.MethodPost
		body = bytes.NewReader(state.Marshal(query))
	}

	// The client sends through the tunnel that the agent has opened, which has TLS already.
	req, err := http.NewRequestWithContext(ctx, method, "http://"+node+path, body)
	if err != nil {
		return err
	}

	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	if resp.StatusCode != http.StatusOK {
		return api.Errorf(api.Unready, "node %s: %s", node, readProblem(resp))
	}

	if err := json.NewDecoder(io.LimitReader(resp.Body, maxAgentResponse)).Decode(out); err != nil {
		return api.Errorf(api.Unready, "invalid response of node %s: %s", node, err)
	}

	return nil
}
