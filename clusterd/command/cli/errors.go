package cli

import (
	"errors"
	"fmt"
	"os"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client/credentials"
)

// ExitCode is an error that ends the program with this code and prints nothing.
type ExitCode int

func (e ExitCode) Error() string { return fmt.Sprintf("exit code %d", int(e)) }

// Message returns the text of err for users: the object, a line per invalid field,
// and what to do about errors that only the command line can explain.
func Message(err error) string {
	e, ok := errors.AsType[*api.Error](err)
	if !ok {
		return err.Error()
	}

	text := e.Message
	if e.Ref != nil {
		text = e.Ref.String() + ": " + text
	}

	for _, f := range e.Fields {
		text += "\n  " + f.Error()
	}

	if errors.Is(errors.Unwrap(err), e) {
		text = err.Error() // callers have added the failed step or the way out
	}

	switch {
	case e.Code == api.Unauthenticated && os.Getenv(credentials.EnvToken) != "":
		text += "\nIs CLUSTERD_TOKEN right? For a local cluster: " + credentials.DevEnvHint
	case e.Unreached && e.Code == api.Unready:
		text += "\nIs a server running? On its machine: systemctl status clusterd; " +
			"for a local cluster: clusterd dev status"
	}

	return text
}
