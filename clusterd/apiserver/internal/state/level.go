package state

import (
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/wire"
)

// LevelKey holds the level of the cluster, see api.Level. A store without the key is at
// FirstLevel.
const LevelKey = Root + ".level"

// FirstLevel is the level of clusters that were created before there were levels.
const FirstLevel = 1

// Level is the value of LevelKey.
type Level struct {
	Level   int    `json:"level"`
	Server  string `json:"server"`  // that raised it
	Version string `json:"version"` // of that server
}

// DecodeLevel decodes the value of LevelKey. An empty value is FirstLevel.
func DecodeLevel(raw []byte) (Level, error) {
	l := Level{Level: FirstLevel}
	if len(raw) > 0 {
		if err := wire.Unmarshal(raw, &l); err != nil {
			return l, fmt.Errorf("decode the cluster's level: %w", err)
		}
	}

	return l, nil
}

// ClusterLevel returns the level of the cluster in a snapshot.
func (s *Snapshot) ClusterLevel() (Level, error) {
	if o := s.Get(LevelKey); o != nil {
		return DecodeLevel(o.Value)
	}

	return DecodeLevel(nil)
}

// networkLevel is the level from which all controllers know routes, the network, access rules and
// external addresses.
const networkLevel = 5

// CheckLevel refuses an object that a leader of the previous version would ignore in part.
func (s *Snapshot) CheckLevel(o api.Any) error {
	feature := findNetworkFeature(o)
	if feature == "" {
		return nil
	}

	at, err := s.ClusterLevel()
	if err != nil || at.Level >= networkLevel {
		return err
	}

	return Conflict(api.Conflict, o.Ref(),
		"%s need cluster level %d, but the level is %d: upgrade all servers first, see clusterd get servers",
		feature, networkLevel, at.Level)
}

// findNetworkFeature returns the name of a feature of networkLevel that an object uses, or "".
func findNetworkFeature(o api.Any) string {
	var access *api.Access
	switch v := o.(type) {
	case *api.Route:
		return "routes"
	case *api.Network:
		return "network settings"
	case *api.Service:
		if v.Spec.IsExternal() || api.Deref(v.Spec.KeepClientAddress) || api.Deref(v.Spec.IPv6) {
			return "external, keep_client_address and ipv6"
		}
	case *api.App:
		access = v.Spec.Access
	case *api.Job:
		access = v.Spec.Access
	case *api.Namespace:
		access = v.Spec.Access
	}

	if access != nil {
		return "access rules"
	}

	return ""
}
