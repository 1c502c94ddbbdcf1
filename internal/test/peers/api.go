//go:build linux

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// object is a JSON object.
type object = map[string]any

// apiClient calls the API of clusterd or Kubernetes. One client for both keeps its own cost out of the comparison.
type apiClient struct {
	url   string
	token string
	http  *http.Client

	isNode bool // it uses the formats of a kubelet: protobuf, and strategic merge patches
}

func newAPIClient(url, caFile, token string) (*apiClient, error) {
	roots, err := pki.LoadRoots(caFile)
	if err != nil {
		return nil, err
	}

	transport := &http.Transport{TLSClientConfig: roots, ForceAttemptHTTP2: true}

	return &apiClient{url: url, token: token, http: &http.Client{Transport: transport}}, nil
}

// send returns the body of a successful response. PATCH is the server-side apply of Kubernetes.
func (c *apiClient) send(ctx context.Context, method, path string, content any) (io.ReadCloser, error) {
	var body bytes.Buffer
	if content != nil {
		if err := json.NewEncoder(&body).Encode(content); err != nil {
			return nil, err
		}
	}

	req, err := http.NewRequestWithContext(ctx, method, c.url+path, &body)
	if err != nil {
		return nil, err
	}

	req.Header.Set("Authorization", "Bearer "+c.token)
	req.Header.Set("Content-Type", "application/json")

	if c.isNode {
		req.Header.Set("Accept", "application/vnd.kubernetes.protobuf")
	}

	if method == http.MethodPatch && c.isNode {
		req.Header.Set("Content-Type", "application/strategic-merge-patch+json")
	} else if method == http.MethodPatch {
		req.Header.Set("Content-Type", "application/apply-patch+yaml")
		req.URL.RawQuery = "fieldManager=peers"
	}

	resp, err := c.http.Do(req)
	if err != nil {
		return nil, err
	}

	if resp.StatusCode >= http.StatusBadRequest {
		defer resp.Body.Close()

		text, _ := io.ReadAll(io.LimitReader(resp.Body, 1000))

		return nil, fmt.Errorf("%s %s: %s: %s", method, path, resp.Status, bytes.TrimSpace(text))
	}

	return resp.Body, nil
}

// call sends a request, and reads the response to its end.
func (c *apiClient) call(ctx context.Context, method, path string, content any) error {
	body, err := c.send(ctx, method, path, content)
	if err != nil {
		return err
	}
	defer body.Close()

	_, err = io.Copy(io.Discard, body)

	return err
}

// event is a line of a watch. Both systems have this format, with different types.
type event[O any] struct {
	Type   string
	Object O
}

func (e event[O]) isDeletion() bool { return e.Type == "delete" || e.Type == "DELETED" }

func (e event[O]) isUpdate() bool {
	return e.Type == "put" || e.Type == "ADDED" || e.Type == "MODIFIED"
}

// named is an object of either system.
type named interface{ name() string }

// newWatcher returns a function that keeps a table equal to the objects at a path, until its context ends.
// A server may end a watch. The next one begins with all objects again.
func newWatcher[O named, V any](c *apiClient, path string, t *table[V], convert func(O) V) func(context.Context) {
	return func(ctx context.Context) {
		for {
			if body, err := c.send(ctx, http.MethodGet, path+"?watch=true", nil); err == nil {
				readEvents(body, t, convert)
				body.Close()
			}

			if wait.Sleep(ctx, retryInterval) != nil {
				return
			}
		}
	}
}

func readEvents[O named, V any](body io.Reader, t *table[V], convert func(O) V) {
	for decoder := json.NewDecoder(body); ; {
		var e event[O]
		if decoder.Decode(&e) != nil {
			return
		}

		if e.isUpdate() || e.isDeletion() {
			t.update(e.Object.name(), convert(e.Object), e.isDeletion())
		}
	}
}
