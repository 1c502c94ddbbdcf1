package image

import (
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

// note has what the node stores about one of its images.
type note struct {
	Digest string    `json:"digest,omitempty"`
	Loaded bool      `json:"loaded,omitempty"` // by hand, so it cannot be pulled again
	For    []string  `json:"for,omitempty"`    // keys of credentials that may use it; empty: all may
	Used   time.Time `json:"used,omitzero"`
}

// anybody is the key of a pull without credentials.
const anybody = "anybody"

// allow records that the registry has accepted the credentials with the key.
func (n *note) allow(key string) {
	n.Used = time.Now()
	switch {
	case n.Loaded:
	case key == anybody:
		n.For = []string{anybody}
	case !slices.Contains(n.For, key) && !slices.Contains(n.For, anybody):
		n.For = append(n.For, key)
	}
}

// notes are by image reference.
type notes map[string]note

// allows reports whether pods with the credentials may use an image. An image without a
// note was not pulled for a pod, and all may use it.
func (n notes) allows(reference, key string) bool {
	m := n[reference]
	return len(m.For) == 0 || slices.Contains(m.For, anybody) || slices.Contains(m.For, key)
}

func loadNotes(path string, log hclog.Logger) notes {
	n := notes{}
	if path == "" {
		return n
	}

	saved, _, err := statefile.Read[notes](path)
	if err != nil {
		log.Error("image notes not read; all pods of this node may use images that were pulled with credentials",
			"error", err)
	}

	maps.Copy(n, saved)

	return n
}

// updateNote changes and saves the note of an image.
func (s *Store) updateNote(reference string, change func(*note)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := s.notes[reference]
	change(&n)
	s.notes[reference] = n
	s.saveNotes()
}

// noteLoaded records an image that was loaded by hand. If its tag belonged to another
// image, that one keeps a note under its digest, and is removed like any other once no
// pod needs it.
func (s *Store) noteLoaded(img runtime.Image) {
	now := time.Now()
	s.mu.Lock()
	old := s.notes[img.Reference]
	s.mu.Unlock()

	if ref, err := api.ParseImage(img.Reference); err == nil && old.Digest != "" && old.Digest != img.Digest {
		ref.Tag = ""
		ref.Digest = old.Digest
		s.updateNote(ref.String(), func(n *note) { *n = note{Digest: old.Digest, For: old.For, Used: now} })
	}

	s.updateNote(img.Reference, func(n *note) { *n = note{Digest: img.Digest, Loaded: true, Used: now} })
}

// useResolution is the precision of the time of last use. It limits how often notes are
// written.
const useResolution = time.Minute

func (s *Store) noteUse(reference string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	n := s.notes[reference]
	if time.Since(n.Used) < useResolution {
		return
	}

	n.Used = time.Now()
	s.notes[reference] = n
	s.saveNotes()
}

func (s *Store) removeNote(reference string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.notes, reference)
	s.saveNotes()
}

// saveNotes writes the notes. The caller holds the lock.
func (s *Store) saveNotes() {
	if s.cfg.Path == "" {
		return
	}

	if err := statefile.Write(s.cfg.Path, s.notes); err != nil {
		s.cfg.Log.Error("image notes not written", "error", err)
	}
}
