package nodes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/http"
	"net/url"
	"os"
	"slices"
	"sync"
	"time"

	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/kinds"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
	"github.com/clusterd/terraform-provider-clusterd/internal/imagearchive"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/registry"
)

const (
	maxUploadSize = 8 << 30
	// minUnpackRate is how many bytes a node must unpack per second. It reports no progress meanwhile.
	minUnpackRate = 5 << 20
)

// serveLoad answers POST …/images. The body is an archive with one image, which may lack layers that the namespace
// has. The response has an api.ImageProgress in JSON per line. The image gets its tags last, so a failure leaves
// the previous one.
func (m *Manager) serveLoad(w http.ResponseWriter, r *httpapi.Request) error {
	namespace, err := authorizeLoad(r)
	if err != nil {
		return err
	}

	r.ReleaseSlots() // a large image takes minutes

	release, err := m.uploads.Acquire(r.Context(), namespace, nil)
	if err != nil {
		return err
	}
	defer release()

	file, err := m.Spool.Create()
	if err != nil {
		return err
	}
	defer os.Remove(file.Name())
	defer file.Close()

	size, err := spoolUpload(file, w, r.Body)
	if err != nil {
		return err
	}

	usable, snap, err := m.listUsableImages(r, namespace)
	if err != nil {
		return err
	}

	upload, err := readUpload(file, size, usable)
	if err != nil {
		return err
	}

	offer := api.ImageOffer{Architectures: upload.Spec.Architectures, Layers: upload.Spec.Layers}

	candidates, err := m.rankNodes(snap, usable, offer)
	if err != nil {
		return err
	}

	image := newImageObject(namespace, upload)
	if err := kinds.CheckImageLimit(usable, image); err != nil {
		return err
	}

	r.AddAuditedAction(api.VerbLoad, image.Ref())

	w.Header().Set("Content-Type", "application/x-ndjson")

	out := &progress{enc: json.NewEncoder(w), flush: http.NewResponseController(w).Flush}

	nodes, err := m.sendToNodes(r.Context(), image, upload, candidates, out)
	if err == nil {
		_, err = m.Admission.Commit(r.Context(), r.By, func(t *kinds.Txn) error {
			return kinds.RecordImage(t, image, nodes)
		})
	}

	if err != nil {
		out.write(api.ImageProgress{Status: api.ImageFailed, Message: m.Problem(r.Request, err).Error()})
		return nil
	}

	outdated, err := listOutdated(snap, r.By, namespace, image.Spec)
	if err != nil {
		m.Log.Warn("users of an image not listed", "image", image.Spec.Reference(), "error", err)
	}

	out.write(api.ImageProgress{Status: api.ImageDone, Image: image.Spec.Reference(), Outdated: outdated})

	return nil
}

// spoolUpload writes a request body to a file, from which all nodes can read at their own speed.
func spoolUpload(file *os.File, w http.ResponseWriter, body io.ReadCloser) (size int64, err error) {
	const chunkSize = 64 << 20 // between two checks of the disk, which also has the store

	controller := http.NewResponseController(w)
	extendDeadline := func() { _ = controller.SetReadDeadline(time.Now().Add(progressTimeout)) } // if it can

	extendDeadline()

	defer func() { _ = controller.SetReadDeadline(time.Time{}) }()

	limited := http.MaxBytesReader(w, body, maxUploadSize)
	content, _, err := imagearchive.Decompress(progressReader{limited, extendDeadline})

	for err == nil && size <= maxUploadSize {
		var n int64

		n, err = io.CopyN(file, content, chunkSize)
		size += n

		if disk, diskErr := diskspace.Read(file.Name()); err == nil && diskErr == nil && disk.IsLow() {
			return 0, api.Errorf(api.TooLarge, "the image does not fit the disk of the server, which holds it for now")
		}
	}

	_, isTooLarge := errors.AsType[*http.MaxBytesError](err)
	_, isDiskError := errors.AsType[*os.PathError](err)

	switch {
	case isTooLarge || size > maxUploadSize:
		return 0, api.Errorf(api.TooLarge, "the image is larger than %d GiB", maxUploadSize>>30)
	case errors.Is(err, io.EOF):
		return size, nil
	case isDiskError:
		return 0, fmt.Errorf("spool image: %w", err)
	}

	return 0, api.Errorf(api.BadRequest, "the upload is incomplete or damaged, and has changed nothing: %s", err)
}

// readUpload returns the verified image of an upload. A layer may be left out only if one of the usable images has
// it: what other namespaces have makes no difference.
func readUpload(file io.ReaderAt, size int64, usable []*api.Image) (*imagearchive.Image, error) {
	var present []string
	for _, image := range usable {
		present = append(present, image.Spec.Layers...)
	}

	images, err := imagearchive.Read(file, size, present)
	if err == nil && len(images) > 1 {
		err = fmt.Errorf("it has %d images: upload them one at a time, as clusterd image load does", len(images))
	}

	if err == nil {
		err = images[0].Verify()
	}

	if err == nil {
		return images[0], nil
	}

	code := api.BadRequest
	if errors.Is(err, imagearchive.ErrMissingLayer) {
		code = api.Precondition
	}

	return nil, api.Errorf(code, "the archive is not usable: %s", err)
}

// newImageObject returns the object for an upload into a namespace, or into all for "".
func newImageObject(namespace string, upload *imagearchive.Image) *api.Image {
	image := api.Images.Make()
	image.Meta.Namespace = namespace
	image.Spec = upload.Spec

	if namespace == "" {
		image.Meta.Namespace = api.SharedImageNamespace
		image.Spec.Shared = true
	}

	image.Meta.Name = api.NewImageName(image.Spec)

	// The paths are only for a warning of plans.
	image.Spec.Volumes, _ = registry.ReadVolumes(upload.Root, func(part ocispec.Descriptor) (io.ReadCloser, error) {
		if blob, ok := upload.OpenBlob(part.Digest); ok {
			return io.NopCloser(blob), nil
		}

		return nil, fs.ErrNotExist
	})

	return image
}

// sendToNodes sends an upload to api.ImageCopies nodes of each architecture, as far as they have the layers that it
// leaves out. It returns those that have received it, and fails unless each architecture has one.
func (m *Manager) sendToNodes(
	ctx context.Context, image *api.Image, upload *imagearchive.Image, candidates map[string][]candidate, out *progress,
) (nodes []string, err error) {
	var mu sync.Mutex
	var wg sync.WaitGroup

	isReceived := map[string]bool{} // by architecture

	for architecture, ranked := range candidates {
		omitted := upload.ListOmitted(architecture)

		ranked = slices.DeleteFunc(ranked, func(c candidate) bool {
			return slices.ContainsFunc(omitted, func(layer string) bool { return !slices.Contains(c.layers, layer) })
		})

		for _, c := range ranked[:min(len(ranked), api.ImageCopies)] {
			wg.Go(func() {
				node := c.Meta.Name
				out.write(api.ImageProgress{Node: node, Status: api.ImageLoading})

				if err := m.sendImage(ctx, node, image, upload, omitted); err != nil {
					out.write(api.ImageProgress{Node: node, Status: api.ImageFailed, Message: err.Error()})
					return
				}

				out.write(api.ImageProgress{Node: node, Status: api.ImageDone})

				mu.Lock()
				defer mu.Unlock()

				nodes = append(nodes, node)
				isReceived[architecture] = true
			})
		}
	}

	wg.Wait()

	for _, architecture := range slices.Sorted(maps.Keys(candidates)) {
		if !isReceived[architecture] {
			return nil, api.Errorf(api.Conflict, "no linux/%s node has received the image, so nothing has changed",
				architecture)
		}
	}

	return nodes, nil
}

// sendImage sends an upload to the agent of a node.
func (m *Manager) sendImage(
	ctx context.Context, node string, image *api.Image, upload *imagearchive.Image, omitted []string,
) error {
	ctx, timer, cancel := withProgressTimeout(ctx)
	defer cancel()

	archive, w := io.Pipe()
	defer archive.Close()

	go func() { w.CloseWithError(upload.Write(w, nil)) }()

	unpackTime := time.Duration(min(image.Spec.Size, maxUploadSize)/minUnpackRate) * time.Second

	// The transport reads the second, empty part when it has sent the archive.
	body := io.MultiReader(
		progressReader{archive, func() { timer.Reset(progressTimeout) }},
		progressReader{http.NoBody, func() { timer.Reset(progressTimeout + unpackTime) }},
	)
	query := url.Values{"reference": {api.NameOnNodes(image)}, "omitted": omitted}

	resp, err := m.callAgent(ctx, node, http.MethodPut, "/v1/images?"+query.Encode(), body)
	if err != nil {
		return explainCancel(ctx, err)
	}

	return resp.Body.Close()
}

// listOutdated returns the apps and jobs that name a tag of a new image, and keep the digest that it had before.
func listOutdated(snap *state.Snapshot, by state.Caller, namespace string, loaded api.ImageSpec) ([]string, error) {
	byImage, err := kinds.ListImageUsers(snap, namespace)

	var outdated []string

	for image, users := range byImage {
		isReplaced := image.Spec.Digest != loaded.Digest && (image.Spec.Shared || !loaded.Shared)

		for _, user := range users {
			declared, err := api.ParseImage(user.Declared)
			namesTag := err == nil && declared.Digest == "" && loaded.Matches(declared)
			isPinned := user.Reference != user.Declared

			if isReplaced && namesTag && isPinned && auth.CanRead(by, user.Ref) {
				outdated = append(outdated, user.Ref.String())
			}
		}
	}

	slices.Sort(outdated)

	return slices.Compact(outdated), err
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
