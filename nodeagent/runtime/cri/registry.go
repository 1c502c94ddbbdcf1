//go:build linux

package cri

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"path"
	goruntime "runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
)

// registry is an OCI registry on loopback, from which the CRI runtime pulls the images in the agent's own store. Each
// pull has its own password, which opens only its image. Without one, the registry serves nothing.
type registry struct {
	server http.Server
	served chan struct{} // closed when the server has ended
	offers sync.Map      // *offer by password
}

// offer is an image for the runtime.
type offer struct {
	manifest []byte
	blobs    map[string]blob // by digest
	// isResolved is whether the runtime has asked for the manifest. If a pull succeeds without that, a mirror has
	// supplied the image, which cannot be trusted. The runtime checks all other parts by their digests.
	isResolved atomic.Bool
}

type blob struct {
	size int64
	open func(ctx context.Context) (io.ReadCloser, error)
}

func startRegistry(address string) (*registry, error) {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("serve images to the CRI runtime: stop the program that uses the port: %w", err)
	}

	r := &registry{served: make(chan struct{})}
	r.server.Handler = r
	r.server.ReadHeaderTimeout = time.Minute
	r.server.IdleTimeout = time.Minute
	r.server.MaxHeaderBytes = 16 << 10

	go func() {
		defer close(r.served)

		_ = r.server.Serve(listener) // until close
	}()

	return r, nil
}

func (r *registry) close() error {
	err := r.server.Close()
	<-r.served

	return err
}

// add serves an image until the caller calls remove.
func (r *registry) add(image *offer) (password string, remove func()) {
	password = rand.Text()
	r.offers.Store(password, image)

	return password, func() { r.offers.Delete(password) }
}

func (r *registry) ServeHTTP(w http.ResponseWriter, request *http.Request) {
	_, password, _ := request.BasicAuth()
	value, _ := r.offers.Load(password)

	image, ok := value.(*offer)
	if !ok {
		w.Header().Set("WWW-Authenticate", `Basic realm="clusterd"`)
		http.Error(w, "only the container runtime may pull images", http.StatusUnauthorized)

		return
	}

	dir, name := path.Split(request.URL.Path)
	found, isBlob := image.blobs[name]

	switch {
	case request.URL.Path == "/v2/":
		// Clients check the version of the API here, and need only the status 200.
	case strings.HasSuffix(dir, "/manifests/"):
		image.isResolved.Store(true)
		w.Header().Set("Content-Type", ocispec.MediaTypeImageManifest)
		w.Header().Set("Docker-Content-Digest", digest.FromBytes(image.manifest).String())
		newBlob(image.manifest).serve(w, request)
	case strings.HasSuffix(dir, "/blobs/") && isBlob:
		w.Header().Set("Content-Type", "application/octet-stream")
		found.serve(w, request)
	default:
		http.NotFound(w, request)
	}
}

func newBlob(content []byte) blob {
	return blob{
		size: int64(len(content)),
		open: func(context.Context) (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(content)), nil },
	}
}

func (b blob) serve(w http.ResponseWriter, request *http.Request) {
	content, err := b.open(request.Context())
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	defer content.Close()

	w.Header().Set("Content-Length", strconv.FormatInt(b.size, 10))

	if request.Method != http.MethodHead {
		_, _ = io.Copy(w, content) // the runtime checks the digest
	}
}

// newOffer returns an image with the layers, whose blobs the caller must add.
func newOffer(layers []ocispec.Descriptor, files ocispec.RootFS, settings ocispec.ImageConfig) (*offer, error) {
	config, err := json.Marshal(ocispec.Image{
		Platform: ocispec.Platform{OS: "linux", Architecture: goruntime.GOARCH},
		Config:   settings,
		RootFS:   files,
	})
	if err != nil {
		return nil, err
	}

	manifest := ocispec.Manifest{
		MediaType: ocispec.MediaTypeImageManifest,
		Config:    describe(ocispec.MediaTypeImageConfig, config),
		Layers:    layers,
	}
	manifest.SchemaVersion = 2

	image := &offer{blobs: map[string]blob{manifest.Config.Digest.String(): newBlob(config)}}
	image.manifest, err = json.Marshal(manifest)

	return image, err
}

func describe(mediaType string, content []byte) ocispec.Descriptor {
	return ocispec.Descriptor{MediaType: mediaType, Digest: digest.FromBytes(content), Size: int64(len(content))}
}
