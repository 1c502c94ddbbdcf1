package main

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// library matches packages that an executable may need at run time. Other dependencies, such as
// debconf, are only needed on an installed system.
var library = regexp.MustCompile(`^(lib[a-z0-9]|zlib1g)`)

// unusedLibrary matches libraries of features that the images do not use. PostgreSQL's JIT compiler
// alone is as large as everything else.
var unusedLibrary = regexp.MustCompile(`^libllvm`)

// unusedPackage matches dependencies that only the JIT compiler and Debian's own scripts need.
var unusedPackage = regexp.MustCompile(`^libllvm|^libz3|perl|^locales$|^postgresql-.*common|^debconf$|^dpkg$`)

// fetch downloads packages with what they need to debs, and returns their files. An empty suite is the machine's.
func fetch(debs, suite string, packages []string) ([]string, error) {
	debs, err := filepath.Abs(filepath.Join(debs, suite))
	if err != nil {
		return nil, err
	}

	if err := os.MkdirAll(debs, 0o755); err != nil {
		return nil, err
	}

	if suite != "" {
		return fetchFromSuite(debs, suite, packages)
	}

	all, err := addLibraries(packages)
	if err != nil {
		return nil, err
	}

	return download(debs, all)
}

// fetchFromSuite downloads what apt would install on an empty system. It leaves the machine's package lists alone.
func fetchFromSuite(debs, suite string, packages []string) ([]string, error) {
	mirrors, err := runApt("", "apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian")
	if err != nil {
		return nil, err
	}

	mirror, _, _ := strings.Cut(mirrors, "\n")
	source := "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] " + mirror + " " + suite + " main\n"

	if err := os.WriteFile(filepath.Join(debs, "sources.list"), []byte(source), 0o644); err != nil {
		return nil, err
	}

	options := []string{
		"-oDir::Etc::SourceList=" + debs + "/sources.list", "-oDir::Etc::SourceParts=-", "-oAcquire::Languages=none",
		"-oDir::State=" + debs, "-oDir::State::Status=/dev/null", "-oDir::Cache=" + debs,
	}
	if _, err := runApt("", "apt-get", append(options, "update", "--error-on=any")...); err != nil {
		return nil, err
	}

	install := []string{"install", "--simulate", "--no-install-recommends"}

	plan, err := runApt("", "apt-get", slices.Concat(options, install, packages)...)
	if err != nil {
		return nil, err
	}

	var all []string
	for line := range strings.Lines(plan) {
		if f := strings.Fields(line); len(f) > 1 && f[0] == "Inst" && !unusedPackage.MatchString(f[1]) {
			all = append(all, f[1])
		}
	}

	return download(debs, all, options...)
}

// unpack extracts the files of packages to root.
func unpack(root string, files []string) error {
	// Current Debian has links instead of these directories. Create them before the packages do.
	for _, d := range []string{"bin", "sbin", "lib", "lib64"} {
		if err := os.MkdirAll(filepath.Join(root, "usr", d), 0o755); err != nil {
			return err
		}

		if err := os.Symlink("usr/"+d, filepath.Join(root, d)); err != nil {
			return err
		}
	}

	for _, deb := range files {
		// Keep the links that were created above.
		const extract = `dpkg-deb --fsys-tarfile "$0" | tar -x --keep-directory-symlink --no-same-owner -C "$1"`

		cmd := exec.Command("sh", "-c", extract, deb, root)
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("unpack %s: %w: %s", filepath.Base(deb), err, out)
		}
	}

	return nil
}

// addLibraries returns the packages with all libraries that they need.
func addLibraries(packages []string) ([]string, error) {
	all := slices.Clone(packages)
	for asked := 0; asked < len(all); { // ask for many packages at once: apt reads its lists each time
		args := []string{
			"depends", "--no-recommends", "--no-suggests", "--no-conflicts", "--no-breaks", "--no-replaces",
			"--no-enhances",
		}

		out, err := runApt("", "apt-cache", append(args, all[asked:]...)...)
		if err != nil {
			return nil, fmt.Errorf("%w: run apt-get update if the package lists are missing", err)
		}

		asked = len(all)
		for line := range strings.Lines(out) {
			_, dep, ok := strings.Cut(strings.TrimSpace(line), "Depends: ")
			if ok && isNeededLibrary(dep) && !slices.Contains(all, dep) {
				all = append(all, dep)
			}
		}
	}

	return all, nil
}

// isNeededLibrary reports whether a dependency belongs into an image.
// A name with a colon has an architecture qualifier. download would find no file with such a name.
func isNeededLibrary(name string) bool {
	return library.MatchString(name) && !unusedLibrary.MatchString(name) && !strings.Contains(name, ":")
}

// download returns the paths of the packages' files. It downloads missing files.
func download(debs string, names []string, aptOptions ...string) (files []string, err error) {
	find := func(name string) string {
		found, _ := filepath.Glob(filepath.Join(debs, name+"_*.deb"))
		if len(found) == 0 {
			return ""
		}

		return found[len(found)-1]
	}

	missing := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return find(name) != "" })
	if len(missing) > 0 {
		if _, err := runApt(debs, "apt-get", slices.Concat(aptOptions, []string{"download"}, missing)...); err != nil {
			return nil, err
		}
	}

	for _, name := range names {
		deb := find(name)
		if deb == "" {
			return nil, fmt.Errorf("apt-get download %s created no file in %s", name, debs)
		}

		files = append(files, deb)
	}

	return files, nil
}

// runApt runs a program of apt as on a machine with the architecture of the images.
func runApt(dir, name string, args ...string) (string, error) {
	return run(dir, name, append([]string{"-oAPT::Architecture=" + *architecture}, args...)...)
}

// run runs a program in dir, and returns its standard output.
func run(dir, name string, args ...string) (string, error) {
	cmd := exec.Command(name, args...)
	cmd.Dir = dir

	var out, errOut bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &errOut
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, strings.TrimSpace(errOut.String()))
	}

	return out.String(), nil
}
