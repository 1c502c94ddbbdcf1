package nodes

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/kinds"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/registry"
)

// Limits of an image upload.
const (
	maxImageSize = 8 << 30
	maxIndexSize = 4 << 20
	imageTimeout = 10 * time.Minute // for one node to load it
)

// serveImages answers POST /v1/images. It loads the images in the body, a tar archive in OCI
// layout or Docker's format, into all connected nodes. The response has an api.ImageProgress in JSON
// per line; the last one has the result.
func (m *Manager) serveImages(w http.ResponseWriter, r *httpapi.Request) error {
	if err := auth.Authorize(r.By, auth.Action{Verb: api.VerbLoad, Kind: state.Images}); err != nil {
		return err
	}

	r.ReleaseSlots() // a large image takes minutes

	path, err := m.spoolBody(w, r)
	if err != nil {
		return err
	}
	defer os.Remove(path)

	size, err := m.convertDockerArchive(path)
	if err != nil {
		return err
	}

	found, err := readImageSpecs(path)
	if err != nil {
		return err
	}

	nodes, out, err := m.startProgress(w)
	if err != nil {
		return err
	}

	var names []string
	for _, image := range found {
		names = append(names, image.Reference)
	}

	out.write(api.ImageProgress{Status: api.ImageReceived, Images: names, Message: fmt.Sprintf("%d MB", size>>20)})

	loaded := forEachNode(nodes, out, api.ImageLoading, func(node string) error {
		return m.loadImage(r.Context(), path, size, node)
	})

	result := api.ImageProgress{
		Status:  api.ImageDone,
		Images:  names,
		Message: fmt.Sprintf("on %d of %d connected nodes", len(loaded), len(nodes)),
	}
	if len(loaded) < len(nodes) {
		result.Status = api.ImageFailed
	}

	if len(loaded) == 0 {
		out.write(result)
		return nil
	}

	for _, image := range found {
		image.Nodes = loaded
		if err := m.recordImage(r, image); err != nil {
			result = api.ImageProgress{Status: api.ImageFailed, Message: m.Problem(r.Request, err).Error()}
		}
	}

	out.write(result)

	return nil
}

// progress writes the lines of a response.
type progress struct {
	mu    sync.Mutex
	enc   *json.Encoder
	flush func() error
}

func (p *progress) write(line api.ImageProgress) {
	p.mu.Lock()
	defer p.mu.Unlock()

	// An error means that the client has disconnected. That also ends the context of the request.
	_ = p.enc.Encode(line)
	_ = p.flush()
}

// spoolBody writes the request body to a file, from which all nodes can read at their own speed.
func (m *Manager) spoolBody(w http.ResponseWriter, r *httpapi.Request) (path string, err error) {
	f, err := m.Spool.Create()
	if err != nil {
		return "", err
	}

	body, err := decompress(http.MaxBytesReader(w, r.Body, maxImageSize))
	if err == nil {
		_, err = io.Copy(f, http.MaxBytesReader(w, io.NopCloser(body), maxImageSize))
	}

	err = errors.Join(err, f.Close())
	if err == nil {
		return f.Name(), nil
	}

	_ = os.Remove(f.Name()) // the next start cleans the spool

	if _, isTooLarge := errors.AsType[*http.MaxBytesError](err); isTooLarge {
		return "", api.Errorf(api.TooLarge, "the image is larger than %d GiB", maxImageSize>>30)
	}

	if _, isDiskError := errors.AsType[*os.PathError](err); isDiskError {
		return "", fmt.Errorf("spool image: %w", err)
	}

	return "", api.Errorf(api.BadRequest, "the image is incomplete or damaged: %s", err)
}

// decompress returns the content of an upload, which may be compressed with gzip.
func decompress(upload io.Reader) (io.Reader, error) {
	buffered := bufio.NewReader(upload)

	head, err := buffered.Peek(len(gzipMagic))
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}

	if !bytes.Equal(head, gzipMagic) {
		return buffered, nil
	}

	return gzip.NewReader(buffered)
}

// startProgress starts a response that reports the progress on all connected nodes.
func (m *Manager) startProgress(w http.ResponseWriter) (nodes []string, out *progress, err error) {
	if m.Tunnels == nil {
		return nil, nil, errNoTunnels()
	}

	nodes = m.Tunnels.Connected()
	slices.Sort(nodes)

	if len(nodes) == 0 {
		return nil, nil, api.Errorf(api.Unready, "no node is connected to this server")
	}

	w.Header().Set("Content-Type", "application/x-ndjson")

	return nodes, &progress{enc: json.NewEncoder(w), flush: http.NewResponseController(w).Flush}, nil
}

// forEachNode calls do for all nodes at once, and returns those for which it succeeded. status is what the
// progress reports while do runs.
func forEachNode(nodes []string, out *progress, status string, do func(node string) error) (done []string) {
	var mu sync.Mutex
	var wg sync.WaitGroup

	for _, node := range nodes {
		wg.Go(func() {
			out.write(api.ImageProgress{Node: node, Status: status})

			if err := do(node); err != nil {
				out.write(api.ImageProgress{Node: node, Status: api.ImageFailed, Message: err.Error()})
				return
			}

			mu.Lock()
			done = append(done, node)
			mu.Unlock()

			out.write(api.ImageProgress{Node: node, Status: api.ImageDone})
		})
	}

	wg.Wait()
	slices.Sort(done)

	return done
}

// loadImage sends the spooled archive at path to the agent of a node.
func (m *Manager) loadImage(ctx context.Context, path string, size int64, node string) error {
	ctx, cancel := context.WithTimeout(ctx, imageTimeout)
	defer cancel()

	f, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("read image: %w", err)
	}
	defer f.Close()

	return m.callAgent(ctx, node, http.MethodPut, "/v1/images", f, size)
}

// callAgent sends a request to the agent of a node, and discards the response if it succeeds.
func (m *Manager) callAgent(ctx context.Context, node, method, path string, body io.Reader, size int64) error {
	client, err := m.Tunnels.Client(node)
	if err != nil {
		return err
	}

	req, err := http.NewRequestWithContext(ctx, method, "http://"+node+path, body)
	if err != nil {
		return err
	}

	if body != nil {
		req.ContentLength = size
		req.Header.Set("Content-Type", "application/x-tar")
	}

	resp, err := client.Do(req)
	if err != nil {
		return fmt.Errorf("node %s stopped answering: %w", node, err)
	}
	defer resp.Body.Close()

	if resp.StatusCode >= 300 {
		return newAgentError(resp)
	}

	_, err = io.Copy(io.Discard, resp.Body)

	return err
}

// agentError is an error response of an agent.
type agentError struct {
	code    api.Code
	message string
}

func newAgentError(resp *http.Response) *agentError {
	return &agentError{code: api.Code(resp.StatusCode), message: readProblem(resp)}
}

func (e *agentError) Error() string { return e.message }

// newForwarder returns a handler below /v1/nodes/{name} that forwards the request to path of the node's
// agent.
func (m *Manager) newForwarder(path string) func(http.ResponseWriter, *httpapi.Request) error {
	return func(w http.ResponseWriter, r *httpapi.Request) error { return m.forwardToNode(w, r, path) }
}

func (m *Manager) forwardToNode(w http.ResponseWriter, r *httpapi.Request, path string) error {
	ref := r.Kind.Ref("", r.PathValue("name"))
	action := auth.Action{Verb: api.VerbRead, Kind: r.Kind, Name: ref.Name, Part: path}
	if err := auth.Authorize(r.By, action); err != nil {
		return err
	}

	o, _, err := r.FindLatest(m.Cache)
	if err != nil {
		return err
	}

	if o == nil {
		return state.NotFound(ref)
	}

	client, err := m.getAgentClient(ref, ref.Name)
	if err != nil {
		return err
	}

	m.forward(w, r, agentRequest{action: action, subject: ref, node: ref.Name, client: client, path: path})

	return nil
}

// serveRemoveImage answers DELETE /v1/images. It removes an image from all connected nodes. Nodes with pods
// that use the image keep it and report that.
func (m *Manager) serveRemoveImage(w http.ResponseWriter, r *httpapi.Request) error {
	if err := auth.Authorize(r.By, auth.Action{Verb: api.VerbLoad, Kind: state.Images}); err != nil {
		return err
	}

	parsed, err := api.ParseImage(r.URL.Query().Get("reference"))
	if err != nil {
		return api.Errorf(api.BadRequest, "reference: %s", err)
	}

	ref := parsed.String()

	nodes, out, err := m.startProgress(w)
	if err != nil {
		return err
	}

	var absent atomic.Int64 // nodes that did not have the image

	removed := forEachNode(nodes, out, api.ImageRemoving, func(node string) error {
		err := m.callAgent(r.Context(), node, http.MethodDelete, "/v1/images?reference="+url.QueryEscape(ref), nil, 0)
		if refusal, ok := errors.AsType[*agentError](err); ok && refusal.code == api.NotFound {
			absent.Add(1)
			return nil
		}

		return err
	})

	result := api.ImageProgress{
		Status:  api.ImageDone,
		Images:  []string{ref},
		Message: fmt.Sprintf("removed from %d of %d connected nodes", len(removed), len(nodes)),
	}
	switch {
	case int(absent.Load()) == len(nodes):
		result.Message = "no connected node has it"
	case len(removed) < len(nodes):
		result.Status = api.ImageFailed
	}

	if result.Status == api.ImageDone {
		if err := m.deleteImage(r, ref); err != nil {
			result = api.ImageProgress{Status: api.ImageFailed, Message: m.Problem(r.Request, err).Error()}
		}
	}

	out.write(result)

	return nil
}

// deleteImage deletes the object of an image, if there is one.
func (m *Manager) deleteImage(r *httpapi.Request, reference string) error {
	by := r.By
	by.Rights = api.AllRights() // removing an image from the nodes is all that the permission is about

	ref := state.Images.Ref("", api.ImageName(reference))

	_, err := m.Admission.Commit(context.WithoutCancel(r.Context()), by, func(t *kinds.Txn) error {
		_, err := kinds.DeleteObject(t, state.Images, ref, kinds.Deletion{})
		if api.Is(err, api.NotFound) {
			return nil // nodes pulled it from a registry
		}

		return err
	})

	return err
}

// Annotations with the name of an image.
const (
	fullNameAnnotation = "io.containerd.image.name"          // always a complete reference
	refNameAnnotation  = "org.opencontainers.image.ref.name" // a reference, or only a tag
)

// readImageSpecs returns the images in a tar archive in OCI layout.
func readImageSpecs(path string) ([]api.ImageSpec, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("read image: %w", err)
	}
	defer f.Close()

	archive, err := listArchive(f)
	if err != nil {
		return nil, err
	}

	index, err := archive.readIndex()
	if err != nil {
		return nil, err
	}

	var size int64
	for _, file := range archive.files {
		size += file.Size()
	}

	var out []api.ImageSpec
	for _, manifest := range index.Manifests {
		name := manifest.Annotations[fullNameAnnotation]
		if name == "" {
			name = completeReference(manifest.Annotations[refNameAnnotation])
		}

		if name == "" {
			continue
		}

		// The digest becomes a part of the references in pods.
		ref, err := api.ParseImage(name)
		if _, digestErr := api.ParseImage("image@" + manifest.Digest.String()); err != nil || digestErr != nil {
			return nil, newLayoutError(
				"its index.json has the invalid image %q with the digest %q",
				name,
				manifest.Digest,
			)
		}

		image := api.ImageSpec{Reference: ref.String(), Digest: manifest.Digest.String(), Size: size}
		if len(out) < maxInspected {
			image.Volumes, _ = registry.ReadVolumes(manifest, archive.openBlob) // nodes report a damaged image
		}

		out = append(out, image)
	}

	if len(out) == 0 {
		return nil, newLayoutError(
			"its index.json has no image with a name: "+
				"set the annotation %s to its full name, such as docker.io/library/nginx:1.27",
			fullNameAnnotation,
		)
	}

	return out, nil
}

// maxInspected limits the images of an archive whose configurations are read.
const maxInspected = 100

// readIndex returns the index.json of an archive.
func (a *dockerArchive) readIndex() (index ocispec.Index, err error) {
	file := a.open("index.json")
	if file == nil {
		return index, newLayoutError(
			"it has no index.json and no manifest.json; create it with docker save or podman save, not with export")
	}

	if err := json.NewDecoder(io.LimitReader(file, maxIndexSize)).Decode(&index); err != nil {
		return index, newLayoutError("its index.json is not valid")
	}

	return index, nil
}

// openBlob returns a part of an image in OCI layout, or fs.ErrNotExist. Its digest must be valid.
func (a *dockerArchive) openBlob(part ocispec.Descriptor) (io.ReadCloser, error) {
	file := a.open("blobs/" + part.Digest.Algorithm().String() + "/" + part.Digest.Encoded())
	if file == nil {
		return nil, fs.ErrNotExist
	}

	return io.NopCloser(io.NewSectionReader(file, 0, file.Size())), nil
}

// newLayoutError returns the error for an upload that is not an archive of images.
func newLayoutError(format string, args ...any) error {
	return api.Errorf(api.BadRequest, "the body is not an image in OCI layout or Docker's format: "+format, args...)
}

// completeReference returns the complete form of a reference, such as docker.io/library/nginx:1.27. It returns "" for
// a tag without a name.
func completeReference(ref string) string {
	if !strings.ContainsAny(ref, ":/") {
		return ""
	}

	r, err := api.ParseImage(ref)
	if err != nil {
		return ""
	}

	return r.String()
}

// recordImage stores that nodes have an image. If the name had another digest before, the nodes with the old
// image are removed.
func (m *Manager) recordImage(r *httpapi.Request, image api.ImageSpec) error {
	name := api.ImageName(image.Reference)
	_, err := m.Admission.Commit(context.WithoutCancel(r.Context()), r.By, func(t *kinds.Txn) error {
		merged := image
		if old := t.Peek(state.Images.Key("", name)); old != nil {
			var previous api.ImageSpec
			if err := json.Unmarshal(old.Spec, &previous); err != nil {
				return fmt.Errorf("decode %s: %w", old.Ref(), err)
			}

			if previous.Digest == image.Digest {
				merged.Nodes = slices.Concat(previous.Nodes, image.Nodes)
				slices.Sort(merged.Nodes)
				merged.Nodes = slices.Compact(merged.Nodes)
			}
		}

		in, err := kinds.ParseSpec(state.Images, "", name, state.Marshal(map[string]any{"spec": merged}))
		if err != nil {
			return err
		}

		in.Meta.Labels = nil
		_, _, err = kinds.PutSpec(t, in, kinds.Precondition{})

		return err
	})

	return err
}
