package nodes

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// maxTransfers is how many images this server copies between nodes at the same time.
const maxTransfers = 4

// serveArchive answers GET /v1/images/{name}/archive. A node downloads an image that is in no registry,
// because it was loaded with "clusterd image load". The server copies the image from another node, since nodes
// accept no connections from each other. It stores nothing of it.
func (m *Manager) serveArchive(w http.ResponseWriter, r *httpapi.Request) error {
	if r.By.Role != state.RoleNode {
		return api.Errorf(api.Denied, "only nodes can download images from the server")
	}

	if m.Tunnels == nil {
		return errNoTunnels()
	}

	r.ReleaseSlots() // a large image takes minutes

	o, snap, err := r.FindLatest(m.Cache)
	if err != nil {
		return err
	}

	if o == nil {
		return snap.Missing(r.Ref())
	}

	var image api.ImageSpec
	if err := json.Unmarshal(o.Spec, &image); err != nil {
		return fmt.Errorf("decode %s: %w", o.Ref(), err)
	}

	select {
	case m.transfers <- struct{}{}:
		defer func() { <-m.transfers }()
	case <-r.Context().Done():
		return r.Context().Err()
	}

	ctx, cancel := context.WithTimeout(r.Context(), imageTimeout)
	defer cancel()

	archive, err := m.openArchive(ctx, o.Ref(), image, r.By.Name)
	if err != nil {
		return err
	}
	defer archive.Close()

	w.Header().Set("Content-Type", "application/x-tar")

	if _, err := io.Copy(w, archive); err != nil {
		m.Log.Warn("image transfer failed", "image", image.Reference, "to", r.By.Name, "error", err)
		panic(http.ErrAbortHandler) // otherwise the node could take the part for the whole archive
	}

	image.Nodes = []string{r.By.Name}
	if err := m.recordImage(r, image); err != nil {
		m.Log.Warn("nodes of an image not recorded", "image", image.Reference, "error", err)
	}

	return nil
}

// openArchive returns the archive of an image from any node that has it, except for receiver.
func (m *Manager) openArchive(
	ctx context.Context, ref api.Ref, image api.ImageSpec, receiver string,
) (io.ReadCloser, error) {
	nodes := slices.DeleteFunc(slices.Clone(image.Nodes), func(n string) bool { return n == receiver })
	rand.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })

	query := url.Values{"reference": {image.Reference}, "digest": {image.Digest}}.Encode()
	for _, node := range nodes {
		body, err := m.requestArchive(ctx, node, query)
		if err == nil {
			return body, nil
		}

		m.Log.Debug("image not available on a node", "node", node, "image", image.Reference, "error", err)
	}

	slices.Sort(nodes)

	return nil, state.Conflict(api.Conflict, ref,
		"%s was loaded into %s, and none of them is available now: load it again with clusterd image load",
		image.Reference, strings.Join(nodes, ", "))
}

func (m *Manager) requestArchive(ctx context.Context, node, query string) (io.ReadCloser, error) {
	client, err := m.Tunnels.Client(node)
	if err != nil {
		return nil, err
	}

	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+node+"/v1/images/archive?"+query, nil)
	if err != nil {
		return nil, err
	}

	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}

	if resp.StatusCode != http.StatusOK {
		defer resp.Body.Close()
		return nil, newAgentError(resp)
	}

	return resp.Body, nil
}
