package habit

import (
	_ "embed"
	"slices"
	"strings"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

//go:embed table.txt
var tableText string

// row is a row of table.txt, which describes the syntax.
type row struct {
	typed  []string
	ours   []string
	advice []string
}

type table struct{ kinds, flags, commands []row }

var readTable = sync.OnceValue(func() (t table) {
	var rows []row

	for line := range strings.SplitSeq(tableText, "\n") {
		if advice, isAdvice := strings.CutPrefix(line, "\t"); isAdvice {
			last := &rows[len(rows)-1]
			last.advice = append(last.advice, advice)
		} else if line != "" && line[0] != '#' {
			typed, ours, _ := strings.Cut(line, " => ")
			rows = append(rows, row{typed: strings.Fields(typed), ours: strings.Fields(ours)})
		}
	}

	for i := len(rows) - 2; i >= 0; i-- {
		if len(rows[i].ours)+len(rows[i].advice) == 0 {
			rows[i].ours, rows[i].advice = rows[i+1].ours, rows[i+1].advice
		}
	}

	for _, r := range rows {
		switch r.typed[0] {
		case "kind":
			t.kinds = append(t.kinds, row{r.typed[1:], r.ours, r.advice})
		case "flag":
			t.flags = append(t.flags, row{r.typed[1:], r.ours, r.advice})
		default:
			t.commands = append(t.commands, r)
		}
	}

	return t
})

// findKind returns the row of another tool's kind, such as "ingresses" or "deployments.apps".
func findKind(word string) (row, bool) {
	word, _, _ = strings.Cut(strings.ToLower(word), ".")

	isWord := func(kind string) bool {
		return slices.Contains([]string{kind, kind + "s", kind + "es", strings.TrimSuffix(kind, "y") + "ies"}, word)
	}

	for _, r := range readTable().kinds {
		if slices.ContainsFunc(r.typed, isWord) {
			return r, true
		}
	}

	return row{}, false
}

func isOurKind(word string) bool {
	_, err := api.Lookup(word)
	return err == nil
}

// findFlag returns the first row for a flag in a command line with the given arguments, and whether the flag takes a
// value. The value is "" if it is not known yet.
func findFlag(args []string, name, value string) (_ row, takesValue, ok bool) {
	for _, r := range readTable().flags {
		if scope, isScoped := strings.CutSuffix(r.typed[0], ":"); isScoped {
			isInLine := func(word string) bool { return slices.Contains(args, word) }
			if !slices.ContainsFunc(strings.Split(scope, "|"), isInLine) {
				continue
			}
		}

		for _, typed := range r.typed {
			flag, only, takesValue := strings.Cut(typed, "=")

			// The row for -o=jsonpath is also for -o=jsonpath={.items}.
			hasValue := only == "" || value == only || strings.HasPrefix(value, only+"=")
			if flag == name && hasValue {
				return r, takesValue, true
			}
		}
	}

	return row{}, false, false
}
