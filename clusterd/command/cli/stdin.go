package cli

import (
	"bufio"
	"context"
	"fmt"
	"strings"
)

// Confirm asks the user for an action, such as "upgrade", and returns an error unless the answer is yes. A command that
// calls it has the flag --yes.
func (e *Env) Confirm(ctx context.Context, action string) error {
	fmt.Fprintf(e.Err, "Enter yes to %s: ", action)

	// A read error, such as the end of the input, needs no handling: anything but "yes" cancels the action.
	answer, _ := ReadUntilInterrupt(ctx, func() ([]byte, error) { return bufio.NewReader(e.In).ReadBytes('\n') })
	if ctx.Err() != nil {
		return ctx.Err()
	}

	if strings.TrimSpace(string(answer)) != "yes" {
		return fmt.Errorf("the %s is cancelled, and nothing has changed: enter yes, or use --yes", action)
	}

	return nil
}

// ReadUntilInterrupt returns the result of read, unless ctx ends first. Reads of standard input cannot be
// cancelled, so read then ends with the program.
func ReadUntilInterrupt(ctx context.Context, read func() ([]byte, error)) ([]byte, error) {
	var (
		value []byte
		err   error
	)

	done := make(chan struct{})
	go func() {
		defer close(done)

		value, err = read()
	}()

	select {
	case <-done:
		return value, err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
