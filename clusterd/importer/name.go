package importer

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

var (
	notInName = regexp.MustCompile(`[^a-z0-9-]+`)
	notInKey  = regexp.MustCompile(`[^A-Za-z0-9._-]+`)
)

// ToName returns the valid name that is closest to a text: my_app becomes my-app.
func ToName(text string) string {
	name := strings.Trim(notInName.ReplaceAllString(strings.ToLower(text), "-"), "-")
	// A name must start with a letter.
	if name == "" || name[0] < 'a' {
		name = strings.TrimSuffix("x-"+name, "-")
	}

	return api.Label(name, "")
}

// ToKey returns the valid key of a config or secret that is closest to a text.
func ToKey(text string) string {
	const maxKey = 200

	key := notInKey.ReplaceAllString(text, "_")

	// The end of a long path is kept, because it has the name of the file.
	return key[max(0, len(key)-maxKey):]
}

// MapName returns the valid name for an object whose name in the input is original.Name. The same
// original always gets the same name, and different ones get different names.
func (r *Result) MapName(original api.Ref) string {
	if r.names[original] == "" {
		r.names[original] = r.ChooseName(original)
	}

	return r.names[original]
}

// ChooseName returns a valid name that is close to wanted.Name, and that no other object of the kind has.
func (r *Result) ChooseName(wanted api.Ref) string {
	base := ToName(wanted.Name)

	wanted.Name = base
	for i := 2; r.taken[wanted]; i++ {
		wanted.Name = api.Label(base, fmt.Sprintf("-%d", i))
	}

	r.taken[wanted] = true

	return wanted.Name
}
