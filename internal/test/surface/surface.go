// Package surface lists the names on which users depend, and finds the changes that would break them.
//
// The lists are the text files in this directory, which `make generate` writes. Each line is NAME: TYPE, and ends with
// "required" for an input that users must set. A name is below the one that ends before its last dot or space.
// The modules need no file, because the baseline has their source.
package surface

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/baseline"
)

// Names has the entries of one list by name.
type Names map[string]Entry

// Entry describes an attribute, a field, a parameter or a flag, or something that has them.
type Entry struct {
	Type       string
	IsRequired bool
}

const requiredMark = " required"

// String returns the text of the list's file.
func (n Names) String() string {
	var b strings.Builder

	for _, name := range slices.Sorted(maps.Keys(n)) {
		b.WriteString(name + ": " + n[name].Type)

		if n[name].IsRequired {
			b.WriteString(requiredMark)
		}

		b.WriteString("\n")
	}

	return b.String()
}

func parse(text string) Names {
	names := Names{}

	for line := range strings.Lines(text) {
		name, rest, _ := strings.Cut(strings.TrimSpace(line), ": ")
		typeName, isRequired := strings.CutSuffix(rest, requiredMark)
		names[name] = Entry{typeName, isRequired}
	}

	return names
}

// findBreaks returns what users of the released names could no longer do, one sentence for each name.
func findBreaks(released, now Names) (breaks []string) {
	for name, was := range released {
		if is, exists := now[name]; !exists {
			breaks = append(breaks, name+" is gone")
		} else if is.Type != was.Type {
			breaks = append(breaks, fmt.Sprintf("%s was %s, and is %s", name, was.Type, is.Type))
		}
	}

	for name, is := range now {
		// A new object may have required keys, because nobody has declared one yet.
		_, hadParent := released[name[:max(0, strings.LastIndexAny(name, ". "))]]

		if is.IsRequired && !released[name].IsRequired && hadParent {
			breaks = append(breaks, name+" is now required")
		}
	}

	slices.Sort(breaks)

	return breaks
}

// Dir has the lists, in the repository and in the baseline.
const Dir = "internal/test/surface/"

// Check returns an error if a file of the repository does not have exactly the names of its list, or if the lists or
// the modules break those of the baseline. The keys of lists are the names of their files.
func Check(repository fs.FS, base *baseline.Baseline, lists map[string]Names) error {
	released, err := OfModules(base.Files)
	if err != nil {
		return err
	}

	modules, err := OfModules(repository)
	if err != nil {
		return err
	}

	var errs []error

	breaks := findBreaks(released, modules)

	for _, file := range slices.Sorted(maps.Keys(lists)) {
		if text, err := fs.ReadFile(repository, Dir+file); err != nil || string(text) != lists[file].String() {
			errs = append(errs, fmt.Errorf("%s is out of date: run make generate", Dir+file))
		}

		text, err := fs.ReadFile(base.Files, Dir+file)
		if err != nil {
			return fmt.Errorf("read the names of %s: %w", base.Commit, err)
		}

		breaks = append(breaks, findBreaks(parse(string(text)), lists[file])...)
	}

	breaks = slices.DeleteFunc(breaks, base.IsAccepted)
	if len(breaks) > 0 {
		errs = append(errs, fmt.Errorf("each of these changes breaks users of %s; %s:\n%s",
			base.Commit, baseline.Advice, strings.Join(breaks, "\n")))
	}

	return errors.Join(errs...)
}
