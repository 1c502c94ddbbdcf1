package guidetest

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// findPages returns the pages that people write: guides, decisions, and those in the root of
// the repository. The other pages in docs are generated.
func findPages(t *testing.T) (pages []string) {
	t.Helper()

	for _, pattern := range []string{"*.md", "docs/*.md", "docs/guides/*.md", "decisions/*.md"} {
		found, err := filepath.Glob(testkit.Path(pattern))
		if err != nil || len(found) == 0 {
			t.Fatalf("no pages match %s (%v)", pattern, err)
		}

		pages = append(pages, found...)
	}

	return pages
}

// findLinks returns the targets of the links and images of a page.
func findLinks(t *testing.T, page string) (links []string) {
	t.Helper()

	b, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}

	link := regexp.MustCompile(`\]\(([^)]*)\)|<(?:img|source) [^>]*src(?:set)?="([^"]*)"`)
	for _, m := range link.FindAllStringSubmatch(string(b), -1) {
		links = append(links, m[1]+m[2])
	}

	return links
}

// resolveLink returns the file to which a link without an anchor leads, or "" if it leaves the project.
func resolveLink(page, link string) string {
	const repository = "clusterd/terraform-provider-clusterd"

	for _, prefix := range []string{
		"https://github.com/" + repository + "/blob/main/",
		"https://github.com/" + repository + "/tree/main/",
		"https://raw.githubusercontent.com/" + repository + "/main/",
	} {
		if path, found := strings.CutPrefix(link, prefix); found {
			return testkit.Path(path)
		}
	}

	path, isInRegistry := strings.CutPrefix(link, "https://registry.terraform.io/providers/clusterd/clusterd/latest/")

	switch {
	case isInRegistry:
		return testkit.Path(path + ".md")
	case strings.Contains(link, ":"):
		return ""
	case link == "":
		return page
	}

	return filepath.Join(filepath.Dir(page), link)
}

// TestLinks checks that links within the project lead to an existing file and heading.
func TestLinks(t *testing.T) {
	for _, page := range findPages(t) {
		for _, link := range findLinks(t, page) {
			link, anchor, _ := strings.Cut(link, "#")

			target := resolveLink(page, link)
			if target == "" {
				continue
			}

			if _, err := os.Stat(target); err != nil {
				t.Errorf("%s: broken link: %v", page, err)
				continue
			}

			if anchor == "" {
				continue
			}

			if text, err := os.ReadFile(target); err != nil || !hasHeading(string(text), anchor) {
				t.Errorf("%s: broken link: %s has no heading #%s (%v)", page, target, anchor, err)
			}
		}
	}
}

// TestLinksWorkInRegistry checks the relative links of the pages that Terraform's registry shows. It serves only
// the Markdown files in the directories of docs, and removes ".md" from links. It serves index.md as ".../docs",
// without a slash, so no relative link from or to that page works both there and on GitHub.
func TestLinksWorkInRegistry(t *testing.T) {
	pages, err := filepath.Glob(testkit.Path("docs/*/*.md"))
	if err != nil || len(pages) == 0 {
		t.Fatalf("no pages in docs (%v)", err)
	}

	index := testkit.Path("docs/index.md")
	for _, page := range append([]string{index}, pages...) {
		for _, link := range findLinks(t, page) {
			link, _, _ := strings.Cut(link, "#")
			if link == "" || strings.Contains(link, ":") {
				continue
			}

			if page == index || !slices.Contains(pages, resolveLink(page, link)) {
				t.Errorf("%s: the registry cannot resolve %s: use an absolute URL", page, link)
			}
		}
	}
}

// TestGuidesAreOnTheMap checks that each guide has a subcategory, and that docs/README.md lists it
// under the heading of that name.
func TestGuidesAreOnTheMap(t *testing.T) {
	index, err := os.ReadFile(testkit.Path("docs/README.md"))
	if err != nil {
		t.Fatal(err)
	}

	subcategory := regexp.MustCompile(`(?m)^subcategory: "?([^"\n]+)"?$`)
	for _, page := range findPages(t) {
		if filepath.Base(filepath.Dir(page)) != "guides" {
			continue
		}

		b, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}

		m := subcategory.FindStringSubmatch(string(b))
		if m == nil {
			t.Errorf("%s has no subcategory in its front matter", page)
			continue
		}

		_, group, _ := strings.Cut(string(index), "\n## "+m[1]+"\n")
		group, _, _ = strings.Cut(group, "\n## ")

		if !strings.Contains(group, "](guides/"+filepath.Base(page)+")") {
			t.Errorf("%s is not listed under %q: add it to docs/README.md", page, m[1])
		}
	}
}

// TestSourcePaths checks that files and directories of the source code exist if a page names
// them, such as `provider/resource_app.go`. CONTRIBUTING.md describes how to add a kind named widget.
func TestSourcePaths(t *testing.T) {
	path := regexp.MustCompile(
		"`((?:clusterd|decisions|docs|examples|internal|nodeagent|packaging|provider)/[\\w./-]*)`",
	)
	for _, page := range findPages(t) {
		b, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}

		for _, m := range path.FindAllStringSubmatch(string(b), -1) {
			if _, err := os.Stat(testkit.Path(m[1])); err != nil && !strings.Contains(m[1], "widget") {
				t.Errorf("%s names %s, which does not exist", page, m[1])
			}
		}
	}
}

// TestSourceNames checks that the code has the functions, types and fields that the documentation for
// contributors names, such as `AppSpec.Revision`. Names without an inner capital letter are too
// similar to words of other languages to be checked.
func TestSourceNames(t *testing.T) {
	known := map[string]bool{}
	word := regexp.MustCompile(`\w+`)

	root := testkit.Path(".")

	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && strings.HasPrefix(d.Name(), ".") && path != root:
			return filepath.SkipDir
		case filepath.Ext(path) != ".go" || strings.HasSuffix(path, "links_test.go"):
			return nil
		}

		b, err := os.ReadFile(path)
		for _, w := range word.FindAll(b, -1) {
			known[string(w)] = true
		}

		return err
	})
	if err != nil {
		t.Fatal(err)
	}

	identifier := regexp.MustCompile("`([A-Za-z]+(?:\\.[A-Za-z]+)*)(?:\\(\\))?`")
	inner := regexp.MustCompile(`[a-z][A-Z]`)
	for _, page := range []string{"ARCHITECTURE.md", "CONTRIBUTING.md", "RELEASING.md"} {
		b, err := os.ReadFile(testkit.Path(page))
		if err != nil {
			t.Fatal(err)
		}

		for _, m := range identifier.FindAllStringSubmatch(string(b), -1) {
			for _, name := range strings.Split(m[1], ".") {
				if inner.MatchString(name) && !known[name] && !strings.Contains(name, "Widget") {
					t.Errorf("%s names %s, which the code does not have", page, m[1])
				}
			}
		}
	}
}

// hasHeading reports whether a page has a heading with the anchor.
func hasHeading(page, anchor string) bool {
	for line := range strings.Lines(page) {
		heading, found := strings.CutPrefix(strings.TrimLeft(line, "#"), " ")
		if found && line[0] == '#' && toAnchor(heading) == anchor {
			return true
		}
	}

	return false
}

// toAnchor returns the anchor that GitHub and the Terraform registry give a heading.
func toAnchor(heading string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case r == ' ':
			return '-'
		case r == '-' || r == '_' || unicode.IsLetter(r) || unicode.IsDigit(r):
			return unicode.ToLower(r)
		}

		return -1
	}, strings.TrimSpace(heading))
}
