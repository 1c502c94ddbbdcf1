package agent

import (
	"context"
	"encoding/json"
	"io"
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/stream"
)

// followImages keeps the image store informed of the images that users have loaded into the cluster.
func (a *Agent) followImages(ctx context.Context, changes *stream.Subscription) {
	setAll := func(all []*api.Image, _ int64) { a.images.SetLoaded(all) }
	stream.FollowEach(ctx, changes, setAll, a.images.UpdateLoaded)
}

func (a *Agent) serveImages(w http.ResponseWriter, r *http.Request) error {
	imgs, err := a.images.List(r.Context())
	if err != nil {
		return err
	}

	out := api.NodeImages{Items: []api.NodeImage{}}
	for _, i := range imgs {
		out.Items = append(out.Items, api.NodeImage{Reference: i.Reference, Digest: i.Digest, Size: i.Size})
	}

	w.Header().Set("Content-Type", "application/json")

	return json.NewEncoder(w).Encode(out)
}

// serveLoad receives the archive of an image that a user loads into the cluster without a registry.
func (a *Agent) serveLoad(w http.ResponseWriter, r *http.Request) error {
	q := r.URL.Query()

	// The parameter "omitted" lists the layers that the sender has left out, because this node already has them.
	if _, err := a.images.Receive(r.Context(), q.Get("reference"), q["omitted"], r.Body); err != nil {
		return api.Errorf(api.Invalid, "%s", err)
	}

	w.WriteHeader(http.StatusNoContent)

	return nil
}

// serveArchive sends an image to a server, which passes it on to a node that lacks the image. The parameter "omit"
// lists the layers that this receiver already has. The parameter "grant" identifies a version of a pull secret: a
// private image is sent only if its registry has accepted a pull with that secret.
func (a *Agent) serveArchive(w http.ResponseWriter, r *http.Request) error {
	q := r.URL.Query()
	started := false
	err := a.images.Export(r.Context(), q.Get("reference"), q.Get("grant"), q["omit"], func() io.Writer {
		started = true
		w.Header().Set("Content-Type", "application/x-tar")

		return w
	})
	if err != nil && started { // an aborted response cannot be mistaken for a complete archive
		a.log.Debug("image archive not sent", "image", q.Get("reference"), "error", err)
		panic(http.ErrAbortHandler)
	}

	return err
}
