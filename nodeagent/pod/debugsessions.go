package pod

import (
	"context"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// debugSessions has the running calls of Manager.Debug. The zero value is ready to use.
type debugSessions struct {
	mu   sync.Mutex
	byID map[string]debugSession // by container
}

type debugSession struct {
	uid    string        // of the pod
	team   string        // see runtime.Fetch.Team
	image  runtime.Image // zero until it is on the node
	cancel context.CancelCauseFunc
}

// add adds a session, unless its pod has maxDebugContainers.
func (d *debugSessions) add(id string, session debugSession) (isAdded bool) {
	d.mu.Lock()
	defer d.mu.Unlock()

	count := 0

	for _, other := range d.byID {
		if other.uid == session.uid {
			count++
		}
	}

	if count >= maxDebugContainers {
		return false
	}

	if d.byID == nil {
		d.byID = map[string]debugSession{}
	}

	d.byID[id] = session

	return true
}

func (d *debugSessions) remove(id string) {
	d.mu.Lock()
	defer d.mu.Unlock()

	delete(d.byID, id)
}

func (d *debugSessions) has(id string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()

	_, exists := d.byID[id]

	return exists
}

func (d *debugSessions) setImage(id string, image runtime.Image) {
	d.mu.Lock()
	defer d.mu.Unlock()

	session := d.byID[id]
	session.image = image
	d.byID[id] = session
}

// end ends the session of a container with a cause for its user. It returns false if there is none.
func (d *debugSessions) end(id string, cause error) bool {
	d.mu.Lock()
	defer d.mu.Unlock()

	session, exists := d.byID[id]
	if exists {
		session.cancel(cause)
	}

	return exists
}

// listWithImage returns the sessions that have got their image.
func (d *debugSessions) listWithImage() (all []debugSession) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for _, session := range d.byID {
		if session.image.Reference != "" {
			all = append(all, session)
		}
	}

	return all
}
