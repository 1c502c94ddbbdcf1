// Command docpages edits the pages that tfplugindocs has written to a directory. It calls dynamic attributes
// objects, and replaces attributes that repeat on the pages of resources with a link to their first description.
package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
)

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: docpages DIRECTORY")
		os.Exit(2)
	}

	if err := run(os.Args[1]); err != nil {
		fmt.Fprintln(os.Stderr, "docpages:", err)
		os.Exit(1)
	}
}

func run(dir string) error {
	paths, err := filepath.Glob(filepath.Join(dir, "*", "*.md"))
	if err != nil {
		return err
	}

	pages := map[string]*page{}

	var resources []*page

	for _, path := range append(paths, filepath.Join(dir, "index.md")) {
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}

		pages[path] = parsePage(filepath.Base(path), renameDynamicTypes(string(text)))
		if filepath.Base(filepath.Dir(path)) == "resources" {
			resources = append(resources, pages[path])
		}
	}

	linkRepeats(resources, minRepeatedWords)

	for path, p := range pages {
		if err := os.WriteFile(path, []byte(p.String()), 0o644); err != nil {
			return err
		}
	}

	return nil
}

var (
	dynamicObject = regexp.MustCompile(`(?m) \(Dynamic\) (.* An object of:)$`)
	dynamicMap    = regexp.MustCompile(`(?m) \(Dynamic\) (.* A map of objects of:)$`)
	dynamicList   = regexp.MustCompile(`(?m) \(Dynamic\) (.* A list of objects of:)$`)
)

// renameDynamicTypes names dynamic attributes after the values that they accept.
func renameDynamicTypes(text string) string {
	text = dynamicObject.ReplaceAllString(text, " (Object) $1")
	text = dynamicMap.ReplaceAllString(text, " (Map of Object) $1")

	return dynamicList.ReplaceAllString(text, " (List of Object) $1")
}
