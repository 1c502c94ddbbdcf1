package state

import (
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
)

// LevelKey holds the level of the cluster, see api.Level. It is written when the cluster is created.
const LevelKey = Root + ".level"

// Level is the value of LevelKey.
type Level struct {
	Level   int    `json:"level"`
	Server  string `json:"server"`  // that raised it
	Version string `json:"version"` // of that server
}

// DecodeLevel decodes the value of LevelKey.
func DecodeLevel(raw []byte) (Level, error) {
	var level Level
	if err := wire.Unmarshal(raw, &level); err != nil {
		return Level{}, fmt.Errorf("decode the cluster's level: %w", err)
	}

	return level, nil
}

// ClusterLevel returns the level of the cluster in a snapshot. It is 0 if there is no cluster yet.
func (s *Snapshot) ClusterLevel() (Level, error) {
	stored := s.Get(LevelKey)
	if stored == nil {
		return Level{}, nil
	}

	return DecodeLevel(stored.Value)
}
