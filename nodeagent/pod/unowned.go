package pod

import (
	"context"
	"slices"
)

// removeUnowned removes containers, sandboxes and mounts that belong to no pod. It waits
// until both the API server and the runtime have reported what they have.
// Before that, a running pod whose checkpoint is lost would look unowned.
func (m *Manager) removeUnowned(ctx context.Context) {
	if !m.synced || m.unownedRuns == nil {
		return
	}

	uids := map[string]bool{}
	for uid := range m.unownedRuns {
		uids[uid] = true
	}

	// After a reboot, such a checkpoint may be all that is left of its pod.
	for uid := range m.unreadableCheckpoints {
		uids[uid] = true
	}

	for subject, list := range map[string]func(context.Context) ([]string, error){
		"sandboxes": m.cfg.Network.List,
		"mounts":    m.cfg.Storage.List,
	} {
		found, err := list(ctx)
		if err != nil {
			m.cfg.Log.Warn("listing remains of old pods failed; retrying later", "subject", subject, "error", err)
		}

		for _, uid := range found {
			uids[uid] = true
		}
	}

	for uid := range uids {
		if m.pods[uid] == nil && !slices.Contains(m.unreadablePods, uid) {
			m.removeRemains(ctx, uid)
		}
	}
}

// removeRemains removes what an unknown pod has left on the node. After a failure, the next
// call of removeUnowned tries again.
func (m *Manager) removeRemains(ctx context.Context, uid string) {
	log := m.cfg.Log.With("uid", uid)
	for id := range m.unownedRuns[uid] {
		if err := m.cfg.Runtime.Remove(ctx, id); err != nil {
			log.Warn("container of an unknown pod not removed; retrying later", "container", id, "error", err)
			return
		}
	}

	delete(m.unownedRuns, uid)

	if err := m.cfg.releaseSandbox(ctx, uid); err != nil {
		log.Warn("sandbox of an unknown pod not removed; retrying later", "error", err)
		return
	}

	if err := m.cfg.Files.remove(uid); err != nil {
		log.Warn("files of an unknown pod not removed; retrying later", "error", err)
		return
	}

	if m.unreadableCheckpoints[uid] {
		m.removeSaved(uid, log)
		m.forgetUnreadableCheckpoint(uid)
	}

	log.Info("removed the remains of an unknown pod")
}
