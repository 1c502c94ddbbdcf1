// Package surface lists the names on which users depend, and finds the changes that would break them.
//
// The lists are the text files in this directory, which `make generate` writes. Each line is NAME: TYPE, and ends with
// "required" for an input that users must set. A name is below the one that ends before its last dot or space.
package surface

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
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

// acceptedFile has the breaks that the next release makes on purpose, as Check reports them.
const acceptedFile = "accepted-breaks.txt"

// Check returns an error if a file in a Git work tree does not have exactly the names, or if these break the names
// that it had in the last release. Without a release it only compares the file.
func Check(file string, now Names) error {
	dir, base := filepath.Split(file)

	var errs []error
	if text, err := os.ReadFile(file); err != nil || string(text) != now.String() {
		errs = append(errs, fmt.Errorf("%s is out of date: run make generate", file))
	}

	// With the suffix, v0.1.0-rc1 is older than v0.1.0.
	tags, err := runGit(dir, "-c", "versionsort.suffix=-",
		"tag", "--list", "v*", "--merged", "HEAD", "--sort=-v:refname")
	if err != nil || tags == "" {
		return errors.Join(append(errs, err)...)
	}

	tag := strings.Fields(tags)[0]

	released, err := runGit(dir, "show", tag+":./"+base)
	if err != nil {
		return errors.Join(append(errs, err)...)
	}

	accepted, _ := os.ReadFile(filepath.Join(dir, acceptedFile)) // without the file, no break is accepted

	breaks := slices.DeleteFunc(findBreaks(parse(released), now), func(text string) bool {
		return slices.Contains(strings.Split(string(accepted), "\n"), text)
	})
	if len(breaks) > 0 {
		errs = append(errs, fmt.Errorf("these changes break users of %s; undo them, or copy the lines to %s:\n%s",
			tag, filepath.Join(dir, acceptedFile), strings.Join(breaks, "\n")))
	}

	return errors.Join(errs...)
}

func runGit(dir string, args ...string) (string, error) {
	var stderr bytes.Buffer

	cmd := exec.Command("git", args...)
	cmd.Dir = dir
	cmd.Stderr = &stderr

	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("git %s: %w: %s", strings.Join(args, " "), err, &stderr)
	}

	return string(out), nil
}
