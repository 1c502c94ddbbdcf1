package move

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume"
)

// This is the receiving side of a volume's move. The source node opens a session, asks for the hashes of the chunks
// that this node has, and writes those that differ. The operation "finish" completes the file and returns its digest.
// "pull" fetches a container image, and needs no session.

var errMalformed = errors.New("the request is malformed")

// session is one transfer to this node.
type session struct {
	token    string
	moveID   string
	label    volume.Label
	file     volume.Incoming
	sequence int64  // of the last request
	digest   string // set when the file is complete
}

// getSession returns the session for the data with an ID, or nil.
func (m *Manager) getSession(id string) *session {
	stored, _ := m.sessions.Load(id)
	s, _ := stored.(*session)

	return s
}

// closeSession ends the session for the data with an ID, if there is one. The caller holds its lock.
func (m *Manager) closeSession(id string) {
	if s := m.getSession(id); s != nil {
		s.file.Close()
		m.sessions.Delete(id)
	}
}

// ServeTransfer answers POST /v1/volumes/{namespace}/{name}/transfer/{operation}. A server has checked that the
// request is from the source of that volume's move. Its body is not trusted.
func (m *Manager) ServeTransfer(w http.ResponseWriter, r *http.Request) error {
	// Without MinRead spare bytes, ReadFrom would grow the buffer to find the end.
	buffer := bytes.NewBuffer(make([]byte, 0, min(max(r.ContentLength, 0), maxRequest)+bytes.MinRead))

	_, err := buffer.ReadFrom(http.MaxBytesReader(w, r.Body, maxRequest))
	if err != nil {
		return api.Errorf(api.BadRequest, "node %s: %s", m.Node, err)
	}

	var response []byte

	body := buffer.Bytes()
	label := volume.Label{Namespace: r.PathValue("namespace"), Name: r.PathValue("name")}

	switch r.PathValue("operation") {
	case "open":
		response, err = m.openSession(r.Context(), label, r.URL.Query().Get("move"), body)
	case "pull":
		err = m.pull(r.Context(), label.Namespace, body)
	default:
		response, err = m.continueSession(r, label, body)
	}

	if err != nil {
		return api.Errorf(api.Conflict, "node %s: %s", m.Node, err)
	}

	w.Header().Set("Content-Type", "application/octet-stream")
	_, _ = w.Write(response) // an error means that the source has disconnected

	return nil
}

// cutNumber returns the number at the start of b, and the rest. The number is -1 if there is none.
func cutNumber(b []byte) (n int64, rest []byte) {
	if len(b) < numberSize {
		return -1, nil
	}

	return int64(binary.BigEndian.Uint64(b)), b[numberSize:]
}

// openSession allocates the file for a volume, and returns the token of the session. The token is a random part, a dot,
// and the ID of the volume's data, by which continueSession finds the session.
func (m *Manager) openSession(ctx context.Context, label volume.Label, moveID string, body []byte) ([]byte, error) {
	v, err := m.lookup(ctx, label.Namespace, label.Name)
	if err != nil {
		return nil, err
	}

	id := api.VolumeDataID(v)
	defer m.locks.Lock(id)()

	// The state is read again under the lock. A request that arrives late must not undo a complete copy.
	if v, err = m.lookup(ctx, label.Namespace, label.Name); err != nil {
		return nil, err
	}

	if move := v.Status.Move; move.ID != moveID || move.To != m.Node || move.Step != api.MoveCopying {
		return nil, errors.New("it does not expect a copy of the volume")
	}

	// The source must not be able to fill this disk. Its file has at most the declared or the last reported size.
	size, _ := cutNumber(body)
	if limit := max(v.Effective.Size.Bytes(), v.Status.Data.Size.Bytes()); size <= 0 || size > limit {
		return nil, fmt.Errorf("the file must have 1 to %d bytes, got %d", limit, size)
	}

	m.closeSession(id) // the source has started again

	file, err := m.Storage.OpenIncoming(id, label, size)
	if err != nil {
		return nil, err
	}

	s := &session{token: api.NewUID() + "." + id, moveID: moveID, label: label, file: file}
	m.sessions.Store(id, s)
	m.Changed() // the node has a new file to report

	return []byte(s.token), nil
}

func (m *Manager) pull(ctx context.Context, namespace string, body []byte) error {
	var image Image
	if json.Unmarshal(body, &image) != nil {
		return errMalformed // the error could have the password
	}

	if err := m.PullImage(ctx, namespace, image); err != nil {
		return fmt.Errorf("pull %.200s: %w", image.Reference, err)
	}

	return nil
}

// continueSession carries out a request of the current session of a volume.
func (m *Manager) continueSession(r *http.Request, label volume.Label, body []byte) ([]byte, error) {
	errEnded := errors.New("the transfer has ended there, such as by a restart of its agent")

	query := r.URL.Query()
	token := query.Get("session")
	sequence, _ := strconv.ParseInt(query.Get("sequence"), 10, 64) // a missing number counts as 0, the oldest

	_, id, _ := strings.Cut(token, ".")
	if m.getSession(id) == nil { // an invented ID must get no lock
		return nil, errEnded
	}

	defer m.locks.Lock(id)()

	// The server has authorized only the volume and the move that the request names, so the session must be theirs. It
	// may also have ended or been replaced during the wait for the lock.
	s := m.getSession(id)
	if s == nil || s.token != token || s.label != label || s.moveID != query.Get("move") {
		return nil, errEnded
	}

	// A request that the source has given up may still arrive, and would undo later writes.
	if sequence < s.sequence {
		return nil, errors.New("a later request has overtaken this one")
	}

	s.sequence = sequence

	return s.serve(r.Context(), r.PathValue("operation"), body)
}

func (s *session) serve(ctx context.Context, operation string, body []byte) (response []byte, err error) {
	switch {
	case operation == "finish":
		if s.digest == "" { // a repeated request gets the same digest
			s.digest, err = s.file.Finish(ctx)
		}

		return []byte(s.digest), err
	case s.digest != "":
		return nil, errors.New("its copy is complete, and cannot change")
	case operation == "hashes":
		offset, rest := cutNumber(body)
		length, _ := cutNumber(rest)

		return s.file.Hashes(ctx, offset, length)
	case operation == "write":
		return nil, s.write(ctx, body)
	case operation == "sync":
		return nil, s.file.Sync(ctx)
	}

	return nil, errMalformed
}

func (s *session) write(ctx context.Context, batch []byte) error {
	for len(batch) > 0 {
		offset, rest := cutNumber(batch)

		length, rest := cutNumber(rest)
		if length < 0 || length > int64(len(rest)) {
			return errMalformed
		}

		if err := s.file.Write(ctx, offset, rest[:length]); err != nil {
			return err
		}

		batch = rest[length:]
	}

	return nil
}
