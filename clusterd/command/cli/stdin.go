package cli

import "context"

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
