package kubernetes

import (
	"fmt"
	"math"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// omitZero returns nil for a zero value, so that the attribute is not printed.
func omitZero[T any](value T) *T {
	if reflect.ValueOf(value).IsZero() {
		return nil
	}

	return &value
}

// readCount returns a number that is not negative, or fallback if it is not set.
func readCount(n *node, fallback int) int {
	if !n.IsSet() {
		return fallback
	}

	count := n.Int()
	if count < 0 || count > math.MaxInt32 {
		n.Fail("must be between 0 and %d, got %d", math.MaxInt32, count)
		return fallback
	}

	return count
}

// readBounded is like readCount, but reports a number beyond the bounds of the API, and returns the closest one.
func readBounded(n *node, fallback, least, most int) int {
	count := readCount(n, fallback)
	if !n.IsSet() {
		return count // the input has no value to report, so the fallback is not bounded
	}

	bounded := min(max(count, least), most)
	if bounded != count {
		n.Report("is %d instead of %d, because it must be between %d and %d here: check whether that is enough",
			bounded, count, least, most)
	}

	return bounded
}

// readChoice returns a text that is empty or one of the accepted ones.
func readChoice(n *node, accepted ...string) string {
	text := n.Text()
	if text != "" && !slices.Contains(accepted, text) {
		n.Fail("must be one of %s", strings.Join(accepted, ", "))
		return ""
	}

	return text
}

// Durations in seconds.
const (
	hour = 3600
	day  = 24 * hour
)

// formatSeconds returns a duration such as 30s or 5m. It is empty for 0.
func formatSeconds(seconds int) api.Duration {
	switch {
	case seconds == 0:
		return ""
	case seconds%hour == 0:
		return api.Duration(fmt.Sprintf("%dh", seconds/hour))
	case seconds%60 == 0:
		return api.Duration(fmt.Sprintf("%dm", seconds/60))
	}

	return api.Duration(fmt.Sprintf("%ds", seconds))
}

var (
	quantitySyntax = regexp.MustCompile(`^\+?([0-9.]+(?:[eE][+-]?\d+)?)([numkMGTP]|[KMGTP]i)?$`)
	quantityUnits  = map[string]float64{
		"n": 1e-9, "u": 1e-6, "m": 1e-3, "": 1, "k": 1e3, "M": 1e6, "G": 1e9, "T": 1e12, "P": 1e15,
		"Ki": 1 << 10, "Mi": 1 << 20, "Gi": 1 << 30, "Ti": 1 << 40, "Pi": 1 << 50,
	}
)

// readQuantity returns an amount such as 500m or 1Gi in cores or bytes, or 0 if it is not set.
func readQuantity(n *node) float64 {
	if !n.IsSet() {
		return 0
	}

	if match := quantitySyntax.FindStringSubmatch(n.Text()); match != nil {
		number, err := strconv.ParseFloat(match[1], 64)

		// Below the limit, a float64 is exact for whole bytes, and an amount in millicores still fits an int64.
		if amount := number * quantityUnits[match[2]]; err == nil && amount < 1<<52 {
			return amount
		}
	}

	n.Fail("must be an amount such as 500m, 2 or 1Gi")

	return 0
}

// readCPU returns an amount of CPU. It is empty for 0.
func readCPU(n *node) api.CPU {
	cores := readQuantity(n)
	if cores == 0 {
		return ""
	}

	return api.CPU(api.Cores(max(1, int64(math.Round(cores*1000))))) // a tiny amount must not become 0
}

// readSize returns a size as it is written, if the API accepts that. It is empty for 0, and else at least least bytes.
func readSize(n *node, least int64) api.Memory {
	size := int64(math.Ceil(readQuantity(n)))

	switch written := api.Memory(n.Text()); {
	case size == 0:
		return ""
	case size < least:
		n.Report("is raised to %s, the minimum here: check the unit", api.Size(least))
		return api.Memory(api.Size(least))
	case written.Bytes() > 0: // Bytes is 0 for a notation that the API does not accept
		return written
	}

	return api.Memory(api.Size(size))
}

// readLabels returns a mapping of texts.
func readLabels(n *node) map[string]string {
	labels := map[string]string{}
	for _, entry := range n.Entries() {
		labels[entry.Name] = entry.Text()
	}

	return labels
}

// labelSelector has the requirements of a label selector. An empty one matches all labels.
type labelSelector struct {
	labels      map[string]string
	expressions []labelExpression
}

// labelExpression is an entry of matchExpressions.
type labelExpression struct {
	key, operator string
	values        []string
}

func readSelector(n *node) labelSelector {
	selector := labelSelector{labels: readLabels(n.Get("matchLabels"))}

	for _, entry := range n.Entries() {
		if entry.Name != "matchLabels" && entry.Name != "matchExpressions" {
			entry.Fail("is not part of a selector: use matchLabels or matchExpressions")
		}
	}

	for _, expression := range n.Get("matchExpressions").Items() {
		selector.expressions = append(selector.expressions, labelExpression{
			key:      require(expression, "key").Text(),
			values:   expression.Get("values").Texts(),
			operator: readChoice(require(expression, "operator"), "DoesNotExist", "Exists", "In", "NotIn"),
		})
	}

	return selector
}

func (s labelSelector) isEmpty() bool { return len(s.labels)+len(s.expressions) == 0 }

func (s labelSelector) matches(labels map[string]string) bool {
	for _, e := range s.expressions {
		value, exists := labels[e.key]
		isListed := exists && slices.Contains(e.values, value)

		outcomes := map[string]bool{"In": isListed, "NotIn": !isListed, "Exists": exists, "DoesNotExist": !exists}
		if !outcomes[e.operator] {
			return false
		}
	}

	return api.SelectsAll(s.labels, labels)
}

// chooseKey returns a valid name that is close to wanted, and not a key of the map.
func chooseKey[V any](m map[string]V, wanted string) string {
	base := importer.ToName(wanted)

	key := base
	for i := 2; ; i++ {
		if _, isTaken := m[key]; !isTaken {
			return key
		}

		key = api.Label(base, fmt.Sprintf("-%d", i)) // shortens base if the suffix would not fit
	}
}
