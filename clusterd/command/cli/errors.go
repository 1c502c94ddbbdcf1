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

// Exit codes of all commands. The help of clusterd promises them to scripts.
const (
	ExitBadAnswer ExitCode = 1 // a problem, a failure or a refusal
	ExitNoAnswer  ExitCode = 2 // wrong usage, or the cluster is unreachable or does not know the user
)

// usageError is a mistake in the arguments, flags or environment of a command.
type usageError struct{ error }

func (e usageError) Unwrap() error { return e.error }

// Usage marks err as a mistake in the arguments, flags or environment of a command. It returns nil for nil.
func Usage(err error) error {
	if err == nil {
		return nil
	}

	return usageError{err}
}

// Usagef is fmt.Errorf for an error that Usage marks.
func Usagef(format string, args ...any) error { return Usage(fmt.Errorf(format, args...)) }

// IsUsage reports whether Usage has marked err.
func IsUsage(err error) bool { return errors.As(err, new(usageError)) }

// advisedError is an error with lines that Message prints below it.
type advisedError struct {
	error
	advice string
}

func (e advisedError) Unwrap() error { return e.error }

// WithAdvice returns err with lines for the user, unless these are empty. The exit code stays that of err.
func WithAdvice(err error, advice string) error {
	if advice == "" {
		return err
	}

	return advisedError{err, advice}
}

// ChooseExitCode returns the exit code of a command that has failed with err.
func ChooseExitCode(err error) ExitCode {
	if IsUsage(err) || errors.As(err, new(*credentials.Error)) {
		return ExitNoAnswer
	}

	e, isOfAPI := errors.AsType[*api.Error](err)
	if !isOfAPI {
		return ExitBadAnswer
	}

	if e.Unreached || api.IsTransient(e) || e.Code == api.Unauthenticated || e.Code == api.BadRequest {
		return ExitNoAnswer
	}

	return ExitBadAnswer
}

// Message returns the text of err for users: the object, a line per invalid field,
// and what to do about errors that only the command line can explain.
func Message(err error) string {
	if e, ok := errors.AsType[advisedError](err); ok {
		return Message(e.error) + "\n" + e.advice
	}

	e, ok := errors.AsType[*api.Error](err)
	if !ok {
		return err.Error()
	}

	text := e.Message
	if e.Object != nil {
		text = e.Object.String() + ": " + text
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
