package output

import (
	"io"

	"github.com/clusterd/terraform-provider-clusterd/internal/text/terminal"
)

// EscapeControls returns a writer for text that others control, such as messages of
// containers. It replaces control characters, except newlines and tabs, by dots, so
// the text cannot move the cursor or change the terminal.
func EscapeControls(w io.Writer) io.Writer { return controlEscaper{w} }

type controlEscaper struct{ to io.Writer }

func (e controlEscaper) Write(b []byte) (int, error) {
	if _, err := io.WriteString(e.to, terminal.Escape(string(b))); err != nil {
		return 0, err
	}

	return len(b), nil
}
