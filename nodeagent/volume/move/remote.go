package move

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume"
)

// A move copies the file of a volume from one node, the source, to another, the target. A server relays the requests.
// The source sends POST …/volumes/{name}/transfer/{operation}?move=…&session=…&sequence=…, one at a time:
//
//	open    size                          → session
//	pull    an Image as JSON
//	hashes  offset, length                → hashes
//	write   (offset, length, data) …
//	sync
//	finish                                → digest
//
// Numbers have 8 bytes, big-endian. A request that was given up may still arrive, and would undo later writes.
// So the target refuses any whose sequence is below the last one.

const (
	numberSize = 8
	// maxRequest is the most bytes of a request: a batch that was nearly full, and one more write.
	maxRequest = 2*volume.MaxWrite + 2*numberSize
	// batchCapacity is enough for a batch of small writes, or for the largest write.
	batchCapacity = volume.MaxWrite + volume.MaxWrite/8
	// maxResponse is the most bytes of a response.
	maxResponse = 1 << 20
	// transferTimeout limits one request. A sync may have to write gigabytes, and a pull to download them. The
	// server ends the request long before that if the target does not answer.
	transferTimeout = 30 * time.Minute
)

// remote is the file on the target. It sends small writes together.
type remote struct {
	client   *client.Client
	path     string
	move     api.VolumeMove
	session  string
	sequence int64
	batch    []byte // writes that were not sent yet
	isPulled map[Image]bool
}

func newRemote(c *client.Client, v *api.Volume) *remote {
	return &remote{
		client:   c,
		path:     client.Path(api.Volumes.Info(), v.Meta.Namespace, v.Meta.Name) + "/transfer/",
		move:     v.Status.Move,
		isPulled: map[Image]bool{},
	}
}

func (r *remote) call(ctx context.Context, operation string, body []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, transferTimeout)
	defer cancel()

	r.sequence++
	sequence := strconv.FormatInt(r.sequence, 10)

	resp, err := r.client.Do(ctx, client.Request{
		Method: http.MethodPost,
		Path:   r.path + operation,
		Query:  url.Values{"move": {r.move.ID}, "session": {r.session}, "sequence": {sequence}},
		Header: http.Header{"Content-Type": {"application/octet-stream"}},
		Body:   body,
	})
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()

	return io.ReadAll(io.LimitReader(resp.Body, maxResponse))
}

func appendNumbers(b []byte, numbers ...int64) []byte {
	for _, n := range numbers {
		b = binary.BigEndian.AppendUint64(b, uint64(n))
	}

	return b
}

// open starts a session for a file of size bytes. Later requests carry the ID that the target returns.
// The ID comes from another node and goes into each URL, so its length is limited.
func (r *remote) open(ctx context.Context, size int64) error {
	session, err := r.call(ctx, "open", appendNumbers(nil, size))
	r.session = fmt.Sprintf("%.128s", session)

	return err
}

// pull makes the target pull a container image that the volume's pods need, once for each image.
func (r *remote) pull(ctx context.Context, image Image) error {
	if r.isPulled[image] {
		return nil
	}

	body, err := json.Marshal(image)
	if err != nil {
		return err
	}

	_, err = r.call(ctx, "pull", body)
	r.isPulled[image] = err == nil

	return err
}

// Hashes implements volume.Destination.
func (r *remote) Hashes(ctx context.Context, offset, length int64) ([]byte, error) {
	if err := r.flush(ctx); err != nil {
		return nil, err
	}

	return r.call(ctx, "hashes", appendNumbers(nil, offset, length))
}

// Write implements volume.Destination. A later call may return its error.
func (r *remote) Write(ctx context.Context, offset int64, data []byte) error {
	if r.batch == nil {
		r.batch = make([]byte, 0, batchCapacity)
	}

	r.batch = append(appendNumbers(r.batch, offset, int64(len(data))), data...)
	if len(r.batch) < volume.MaxWrite {
		return nil
	}

	return r.flush(ctx)
}

func (r *remote) flush(ctx context.Context) error {
	if len(r.batch) == 0 {
		return nil
	}

	_, err := r.call(ctx, "write", r.batch)
	r.batch = nil // a request that was given up may still read it

	return err
}

// Sync implements volume.Destination.
func (r *remote) Sync(ctx context.Context) error {
	if err := r.flush(ctx); err != nil {
		return err
	}

	_, err := r.call(ctx, "sync", nil)

	return err
}

// finish ends the transfer, and returns the digest of the target's file.
func (r *remote) finish(ctx context.Context) (string, error) {
	if err := r.flush(ctx); err != nil {
		return "", err
	}

	digest, err := r.call(ctx, "finish", nil)

	// The text comes from another node, so it is cut to the length of a digest.
	return fmt.Sprintf("%.64s", digest), err
}
