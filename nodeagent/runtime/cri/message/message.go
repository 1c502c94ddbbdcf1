// Package message encodes the messages between the agent, keepers, launchers and the CNI plugin. They may be of
// different builds: a keeper and the launcher of a container stay when nodeagent is upgraded.
//
// A keeper is the process that stays with one container, like a shim. A launcher is clusterd-init in the container,
// which starts its command.
//
// A new field that older readers may ignore keeps the version. Any other change needs a new one, and the agent must
// then continue to read and write the old version for containers that have it.
package message

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
)

const version = 1

// ErrDamaged means that data is no message. A power failure may leave such a file.
var ErrDamaged = errors.New("the message is damaged")

type envelope struct {
	Version int             `json:"version"`
	Body    json.RawMessage `json:"body"`
}

// Encode returns a message with the body.
func Encode(body any) ([]byte, error) {
	data, err := json.Marshal(body)
	if err != nil {
		return nil, err
	}

	return json.Marshal(envelope{Version: version, Body: data})
}

// Decode stores the body of a message. The error for an unknown version is not ErrDamaged.
func Decode(data []byte, body any) error {
	var e envelope
	if json.Unmarshal(data, &e) != nil || e.Version < 1 {
		return ErrDamaged
	}

	if e.Version != version {
		return fmt.Errorf("the message has version %d, and this build of clusterd knows only %d: "+
			"install the newer build, or replace the pod", e.Version, version)
	}

	if json.Unmarshal(e.Body, body) != nil {
		return ErrDamaged
	}

	return nil
}

// Write replaces a file with a message. It does not wait for the disk, because a power failure ends all containers.
func Write(path string, body any) error {
	data, err := Encode(body)
	if err != nil {
		return err
	}

	return atomicfile.WriteVolatile(path, data)
}

// Read stores the body of the message in a file.
func Read(path string, body any) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}

	if err := Decode(data, body); err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}

	return nil
}
