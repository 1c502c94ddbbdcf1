// Package images loads images into a cluster that has no registry, and copies them between its nodes (decision 107).
package images

import (
	"context"
	"io"
	"net/http"
	"reflect"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/spool"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/slots"
)

// Agents reaches the agents that are connected to this server.
type Agents interface {
	// Connected returns the names of their nodes.
	Connected() []string
	// CallAgent sends a request, and returns the response if that is a success.
	CallAgent(ctx context.Context, node, method, path string, body io.Reader) (*http.Response, error)
}

// Config is what a Manager needs.
type Config struct {
	Agents    Agents
	Cache     *state.Cache
	Admission *admission.Admission
	Spool     spool.Dir
	Log       hclog.Logger

	// Problem returns the error that a client may see.
	Problem func(*http.Request, error) *api.Error
}

// Manager serves the uploads and copies of images.
type Manager struct {
	Config
	transfers slots.Pool // between nodes
	uploads   slots.Pool
}

// New returns a Manager.
func New(c Config) *Manager {
	return &Manager{
		Config:    c,
		transfers: slots.Pool{Size: maxTransfers, PerNamespace: maxTransfers},
		uploads:   slots.Pool{Size: maxTransfers, PerNamespace: maxTransfers / 2},
	}
}

var omitParam = httpapi.Param{Name: "omit", Doc: "Digest of a layer that the caller has. Repeatable."}

// Routes returns the routes of loaded images.
func (m *Manager) Routes() []httpapi.Route {
	all := []httpapi.Route{
		{
			Pattern:    "GET /v1/namespaces/{namespace}/usable-images",
			Permission: api.VerbRead,
			Serve:      m.serveUsableImages,
			Summary:    "List the loaded images that the pods of a namespace may use: its own, and the shared ones",
			Out:        reflect.TypeFor[api.UsableImages](),
		},
		{
			Pattern:    "GET /v1/namespaces/{namespace}/images/{name}/archive",
			Internal:   true,
			Kind:       state.Images,
			Permission: api.VerbRead,
			Serve:      m.serveLoadedArchive,
			Summary:    "Download a loaded image from a node that has it. Only a node that needs it may do that",
			Media:      "application/x-tar",
			Query: []httpapi.Param{
				omitParam,
				{Name: "ticket", Doc: "Permission that the node has got with the request for a debug container."},
			},
		},
		{
			Pattern:    "PUT /v1/namespaces/{namespace}/images/{name}/copy",
			Internal:   true,
			Kind:       state.Images,
			Permission: api.VerbStatus,
			Routine:    true,
			Serve:      m.serveCopyReport,
			Summary:    "Report whether the calling node has a loaded image",
			In:         reflect.TypeFor[api.ImageCopyReport](),
			Status:     http.StatusNoContent,
		},
		{
			Pattern:    "GET /v1/namespaces/{namespace}/pulled-image",
			Internal:   true,
			Permission: api.VerbRead,
			Serve:      m.servePulledArchive,
			Summary:    "Download an image from a node that has pulled it. Only a node that needs it may do that",
			Media:      "application/x-tar",
			Query: []httpapi.Param{
				{Name: "reference", Doc: "Image of a pod, with its digest."},
				{Name: "grant", Doc: "Namespace, name and version of the pod's pull secret."},
				omitParam,
			},
		},
	}

	all = append(all, m.listLoadRoutes("/v1/namespaces/{namespace}/images", "a namespace")...)
	all = append(all, m.listLoadRoutes("/v1/images", "all namespaces")...)

	return all
}

// listLoadRoutes returns the routes that change the images of a scope.
func (m *Manager) listLoadRoutes(path, scope string) []httpapi.Route {
	return []httpapi.Route{
		{
			Pattern:    "POST " + path + "/offer",
			Permission: api.VerbLoad,
			Serve:      m.serveImageOffer,
			Summary:    "Ask which layers the upload of an image for " + scope + " may leave out",
			In:         reflect.TypeFor[api.ImageOffer](),
			Out:        reflect.TypeFor[api.ImageOfferAnswer](),
		},
		{
			Pattern:    "POST " + path,
			Permission: api.VerbLoad,
			Serve:      m.serveLoad,
			Summary:    "Load an archive with one image, in OCI layout or Docker's format, for " + scope,
			Body:       "application/x-tar",
			Media:      "application/x-ndjson",
			Out:        reflect.TypeFor[api.ImageProgress](),
		},
		{
			Pattern:    "DELETE " + path,
			Permission: api.VerbLoad,
			Serve:      m.serveRemoveImage,
			Summary:    "Remove a tag or an unused image that was loaded for " + scope,
			Status:     http.StatusNoContent,
			Query:      []httpapi.Param{{Name: "reference", Doc: "Name of the image, with a tag or digest."}},
		},
	}
}
