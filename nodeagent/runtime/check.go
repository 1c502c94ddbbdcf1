package runtime

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"
)

// ImageCheck is the HEALTHCHECK of an image. Its numbers are those of the image, which is not trusted: they may be
// negative or huge. Zero means that the image does not set one.
type ImageCheck struct {
	Command     []string // empty: the image has no check, or has a Problem
	Interval    time.Duration
	Timeout     time.Duration
	StartPeriod time.Duration
	Retries     int

	Problem string // why the check of the image cannot be used; it quotes nothing of the image
}

// MaxCheckCommand is the maximum size of ImageCheck.Command in bytes, with one more for each argument. It is small
// because the check is stored in a label of the container.
const MaxCheckCommand = 3 << 10

// ParseImageCheck returns the check in the JSON config of an image. It is an extension by Docker, which the OCI
// types lack. A malformed check is a Problem, not an error, because most containers never run it.
func ParseImageCheck(config []byte) ImageCheck {
	var image struct {
		Config struct {
			Shell       []string
			Healthcheck struct {
				Test                           []string
				Interval, Timeout, StartPeriod time.Duration
				Retries                        int
			}
		}
	}

	if json.Unmarshal(config, &image) != nil {
		return ImageCheck{Problem: "is malformed"}
	}

	declared := image.Config.Healthcheck
	if len(declared.Test) == 0 || declared.Test[0] == "NONE" {
		return ImageCheck{}
	}

	command := buildCheckCommand(declared.Test, image.Config.Shell)
	text := strings.Join(command, " ")

	switch {
	case len(command) == 0 || command[0] == "" || strings.ContainsRune(text, 0):
		return ImageCheck{Problem: "is malformed"}
	case len(text) >= MaxCheckCommand:
		return ImageCheck{Problem: fmt.Sprintf("has a command of more than %d bytes", MaxCheckCommand)}
	}

	return ImageCheck{
		Command:     command,
		Interval:    declared.Interval,
		Timeout:     declared.Timeout,
		StartPeriod: declared.StartPeriod,
		Retries:     declared.Retries,
	}
}

// buildCheckCommand returns the command of a test such as ["CMD", "curl", "localhost"], or nil if it is malformed.
// shell is the SHELL of the image.
func buildCheckCommand(test, shell []string) []string {
	if len(shell) == 0 {
		shell = []string{"/bin/sh", "-c"}
	}

	switch {
	case len(test) < 2:
		return nil
	case test[0] == "CMD":
		return test[1:]
	case test[0] == "CMD-SHELL":
		return slices.Concat(shell, test[1:])
	}

	return nil
}
