package agent

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/content"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// control sends requests to the control plane.
type control struct{ client *client.Client }

// requestTimeout limits a request that the server answers at once.
const requestTimeout = 5 * time.Second

// podAPI is the API server for pods.
type podAPI struct {
	control
	statusWriter *statusWriter
}

func (r podAPI) PutStatus(ctx context.Context, p *api.Pod) (*api.Pod, error) {
	return r.statusWriter.put(ctx, p)
}

// WaitDrained returns once no proxy sends new connections to the pod, or fails at the deadline of ctx. edges are the
// nodes whose edge proxies have requests that the pod has not answered.
func (c control) WaitDrained(ctx context.Context, p *api.Pod) (edges []string, err error) {
	const answerTime = 250 * time.Millisecond // so that the server responds before the request is canceled

	query := url.Values{}
	if deadline, ok := ctx.Deadline(); ok {
		query.Set("timeout", max(0, time.Until(deadline)-answerTime).String())
	}

	answer, err := c.askDrained(ctx, p, query)
	if err == nil && !answer.Drained {
		err = fmt.Errorf("%w; outdated proxies: %v", context.DeadlineExceeded, answer.Waiting)
	}

	return answer.Pending, err
}

// WaitAnswered returns the same nodes as WaitDrained, as soon as there are none or after a few seconds. previous is the
// last result, whose nodes still count while their agents or the server restart.
func (c control) WaitAnswered(ctx context.Context, p *api.Pod, previous []string) (edges []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	// The server's default timeout is short, so an edge whose node has died soon no longer counts.
	answer, err := c.askDrained(ctx, p, url.Values{"answered": {"true"}, "pending": previous})

	return answer.Pending, err
}

func (c control) askDrained(ctx context.Context, p *api.Pod, query url.Values) (answer api.DrainedAnswer, err error) {
	path := client.Path(api.Pods.Info(), p.Meta.Namespace, p.Meta.Name) + "/drained"
	err = c.client.Call(ctx, http.MethodGet, path, query, nil, &answer)

	return answer, err
}

// FetchIdentity returns the identity of a pod. It sends the UID, so that it never gets the identity of another pod with
// the same name.
func (c control) FetchIdentity(ctx context.Context, p *api.Pod) (identity api.PodIdentity, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	path := client.Path(api.Pods.Info(), p.Meta.Namespace, p.Meta.Name) + "/identity"
	err = c.client.Call(ctx, http.MethodPost, path, url.Values{"uid": {p.Meta.UID}}, nil, &identity)

	return identity, err
}

// fetchVersion returns a version of config/web or secret/db.
func (c control) fetchVersion(ctx context.Context, namespace, object, hash string) (map[string]content.Value, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	info := api.Configs.Info()
	name := strings.TrimPrefix(object, content.KindConfig+"/")
	if secret, ok := strings.CutPrefix(object, content.KindSecret+"/"); ok {
		info = api.Secrets.Info()
		name = secret
	}

	var out api.ContentVersion

	err := c.client.Call(ctx, http.MethodGet, client.Path(info, namespace, name)+"/versions/"+hash, nil, nil, &out)
	if err != nil {
		return nil, err
	}

	return content.NewValues(out)
}

func (c control) ListUsableImages(ctx context.Context, namespace string) ([]*api.Image, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	return c.client.ListUsableImages(ctx, namespace)
}

// OpenLoaded returns the archive of an image that a user has loaded into the cluster, without the layers in omit.
func (c control) OpenLoaded(
	ctx context.Context, image *api.Image, ticket string, omit []string,
) (io.ReadCloser, error) {
	path := client.Path(api.Images.Info(), image.Meta.Namespace, image.Meta.Name) + "/archive"
	return c.download(ctx, path, url.Values{"ticket": {ticket}, "omit": omit})
}

// OpenPulled is OpenLoaded for an image that another node has pulled from a registry. The grant names the version of
// the pod's pull secret. That node shares a private image only if the registry has accepted a pull with it.
func (c control) OpenPulled(ctx context.Context, f runtime.Fetch, omit []string) (io.ReadCloser, error) {
	path := client.Path(api.Namespaces.Info(), "", f.Namespace) + "/pulled-image"
	return c.download(ctx, path, url.Values{"reference": {f.Reference}, "grant": {f.Grant}, "omit": omit})
}

// download returns the body of a response. The server ends one that stalls.
func (c control) download(ctx context.Context, path string, query url.Values) (io.ReadCloser, error) {
	resp, err := c.client.Do(ctx, client.Request{Method: http.MethodGet, Path: path, Query: query})
	if err != nil {
		return nil, err
	}

	return resp.Body, nil
}

func (c control) ReportCopy(ctx context.Context, image *api.Image, isPresent bool) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	path := client.Path(api.Images.Info(), image.Meta.Namespace, image.Meta.Name) + "/copy"

	return c.client.Call(ctx, http.MethodPut, path, nil, api.ImageCopyReport{Present: isPresent}, nil)
}

func (c control) Record(ctx context.Context, subject api.Ref, e api.Event) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	// Events may be lost: the pod's status has the same information.
	_ = c.client.RecordEvent(ctx, subject, e)
}
