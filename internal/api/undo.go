package api

import (
	"encoding/json"
	"slices"
	"strings"
	"time"
)

// UndoneImage is an image that a user has taken from an app or job with clusterd rollout undo.
type UndoneImage struct {
	Image string    `json:"image" doc:"The image, with the digest that it had."`
	By    string    `json:"by" doc:"Who undid it, such as user:alice."`
	At    time.Time `json:"at" doc:"When it was undone."`
}

// IsBroughtBackBy reports whether an image is the undone one: it has the same digest, or the same name where a digest
// is unknown. running are the images that the app or job has now. All have their digests, as in an effective spec.
func (u UndoneImage) IsBroughtBackBy(image string, running []string) bool {
	undoneName, undoneDigest, _ := strings.Cut(u.Image, "@")
	name, digest, _ := strings.Cut(image, "@")

	if undoneDigest == "" || digest == "" {
		return name == undoneName
	}

	// If the undo has only changed the tag, a third tag of the same digest brings nothing back.
	isRunning := slices.ContainsFunc(running, func(r string) bool { return strings.HasSuffix(r, "@"+digest) })

	return digest == undoneDigest && (name == undoneName || !isRunning)
}

// DescribeGeneration returns the current generation of an app or job as an entry of its history, without a phase.
func DescribeGeneration(m *Meta, spec json.RawMessage, declared, effective PodTemplate) Rollout {
	entry := Rollout{
		Generation: m.Generation,
		Image:      declared.Image,
		Images:     DigestsOf(declared, effective),
		Origin:     m.Origin,
		StartedAt:  m.WrittenAt,
		Spec:       spec,
	}
	if m.RestoredRollout != 0 {
		entry.Reason = ReasonUndo
	}

	return entry
}

// FindRestorable returns the entry with a number in the history of an app or job, or nil.
func FindRestorable(o Any, number int64) *Rollout {
	switch o := o.(type) {
	case *App:
		return o.Status.RolloutOfNumber(number)
	case *Job:
		if i := slices.IndexFunc(o.Status.History, func(r Rollout) bool { return r.Number == number }); i >= 0 {
			return &o.Status.History[i]
		}
	}

	return nil
}
