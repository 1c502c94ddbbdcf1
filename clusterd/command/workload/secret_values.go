package workload

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"unicode/utf8"

	"golang.org/x/term"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// readValues returns the values for the arguments KEY and KEY=@FILE. Its errors contain no values.
func (c commands) readValues(ctx context.Context, args []string) (api.SecretSpec, error) {
	spec := api.SecretSpec{Data: map[string]string{}, BinaryData: map[string]string{}}

	if err := c.checkSources(args); err != nil {
		return spec, err
	}

	total := 0

	for _, arg := range args {
		key, file, hasFile := strings.Cut(arg, "=@")

		var (
			value []byte
			err   error
		)

		if hasFile {
			value, err = readFileValue(file)
		} else {
			value, err = c.readInputValue(ctx, key)
		}

		total += len(value)

		switch {
		case err != nil:
			return spec, fmt.Errorf("read the value of %s: %w", key, err)
		case total > api.MaxContent: // checked for each key, so that many files cannot fill the memory
			return spec, fmt.Errorf("all values together must have at most %d bytes, got %d up to key %s: "+
				"split them over several secrets", api.MaxContent, total, key)
		case isText(value):
			spec.Data[key] = string(value)
		default:
			spec.BinaryData[key] = base64.StdEncoding.EncodeToString(value)
		}
	}

	return spec, nil
}

// checkSources checks that each key has its own source, before anything is read.
func (c commands) checkSources(args []string) error {
	_, isTerminal := c.findTerminal()
	isSeen := map[string]bool{}
	fromInput := 0

	for _, arg := range args {
		key, source, hasSource := strings.Cut(arg, "=")
		if !hasSource {
			fromInput++
		}

		switch {
		case hasSource && !strings.HasPrefix(source, "@"):
			// The key is not named: it is the whole value if that ends with =, as base64 does.
			return errors.New("a value must not be an argument, where others can see it: " +
				"use <key> alone to read standard input, or <key>=@<file>")
		case isSeen[key]:
			return fmt.Errorf("key %s is given twice", key)
		case fromInput > 1 && !isTerminal:
			return errors.New("standard input has the value of only one key: use <key>=@<file> for the others")
		}

		isSeen[key] = true
	}

	return nil
}

// findTerminal returns the file descriptor of standard input, and whether it is a terminal.
func (c commands) findTerminal() (fd int, ok bool) {
	file, isFile := c.In.(*os.File)
	if !isFile {
		return 0, false
	}

	return int(file.Fd()), term.IsTerminal(int(file.Fd()))
}

// readInputValue returns the value from a prompt, or else all of standard input.
func (c commands) readInputValue(ctx context.Context, key string) ([]byte, error) {
	read := func() ([]byte, error) { return readLimited(c.In) }

	if fd, isTerminal := c.findTerminal(); isTerminal {
		settings, err := term.GetState(fd)
		if err != nil {
			return nil, err
		}

		defer func() {
			_ = term.Restore(fd, settings) // shows input again after an interrupt; fails only without a terminal

			fmt.Fprintln(c.Err)
		}()

		fmt.Fprintf(c.Err, "Value of %s: ", key)

		read = func() ([]byte, error) { return term.ReadPassword(fd) }
	} else {
		c.SetWaiting("the value of " + key + " on standard input")
		defer c.SetWaiting("")
	}

	value, err := cli.ReadUntilInterrupt(ctx, read)
	if err != nil {
		return nil, err
	}

	// Programs such as echo add a line break. In binary data, the last byte belongs to the value.
	if line, hasBreak := bytes.CutSuffix(value, []byte("\n")); hasBreak && isText(value) {
		value = bytes.TrimSuffix(line, []byte("\r"))
	}

	if len(value) == 0 { // most likely from a variable that is not set
		return nil, errors.New("it is empty: to set an empty value, use an empty file")
	}

	return value, nil
}

func readFileValue(path string) ([]byte, error) {
	file, err := os.Open(path)
	if pathErr, ok := errors.AsType[*os.PathError](err); ok {
		return nil, fmt.Errorf("open its file: %w", pathErr.Err) // the path may be a value that begins with @
	}

	if err != nil {
		return nil, err
	}

	defer file.Close()

	return readLimited(file)
}

// readLimited returns all of r, unless that is more than a secret can have.
func readLimited(r io.Reader) ([]byte, error) {
	value, err := io.ReadAll(io.LimitReader(r, api.MaxContent+1))
	if len(value) > api.MaxContent {
		return nil, fmt.Errorf("it must have at most %d bytes", api.MaxContent)
	}

	return value, err
}

func isText(value []byte) bool { return utf8.Valid(value) && !bytes.ContainsRune(value, 0) }
