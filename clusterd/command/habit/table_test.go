package habit

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestKindsOfTheTableAreNotOurs(t *testing.T) {
	for _, r := range readTable().kinds {
		for _, word := range r.typed {
			if isOurKind(word) || isOurKind(word+"s") {
				t.Errorf("%s is one of our kinds: remove it from the table", word)
			}
		}

		if len(r.ours) > 0 && !isOurKind(r.ours[0]) {
			t.Errorf("%s stands for %s, which is no kind", r.typed[0], r.ours[0])
		}
	}
}

func TestResourcesOfTheTableHaveTheirAttributes(t *testing.T) {
	surface, err := os.ReadFile(testkit.Path("internal/test/surface/provider.txt"))
	if err != nil {
		t.Fatal(err)
	}

	resources := regexp.MustCompile(`(?s)resource "(\w+)"(.*?)\n\t  }`).FindAllStringSubmatch(tableText, -1)
	if len(resources) == 0 {
		t.Fatal("found no resource in the table")
	}

	for _, resource := range resources {
		for _, attribute := range regexp.MustCompile(`\n\t    (\w+) +=`).FindAllStringSubmatch(resource[2], -1) {
			if name := resource[1] + "." + attribute[1]; !strings.Contains(string(surface), "resource "+name+":") {
				t.Errorf("%s does not exist", name)
			}
		}
	}
}
