package verdict

import (
	"net/http"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// How long the new revision may fail a front page that the old one serves.
const (
	// brokenPatience is enough for a few tries, so that one unlucky request fails no release.
	brokenPatience = 2 * time.Second
	// deployingPatience is for 404, which application servers such as WildFly answer while they deploy.
	deployingPatience = 20 * time.Second
	// repairPatience is how long the results may take to settle if the old pod does not serve the page.
	repairPatience = 4 * time.Second
)

// JudgeFrontPage returns the verdict about a front page. Suspicious means that it must be asked for again.
// tries is the number of times in a row that the new pod has had this result, and age the time since the first.
func JudgeFrontPage(ro Rollout, page api.FrontPage, tries int, age time.Duration) Level {
	got := page.New

	// A proxy in the pod answers 502 or 504 until the program listens.
	isStarting := (got.Reason != "" && got.Reason != api.ReasonRedirectLoop) ||
		(http.StatusBadGateway <= got.Status && got.Status <= http.StatusGatewayTimeout)

	isOldUp := page.Old.Status != 0 && page.Old.Status < http.StatusInternalServerError
	patience := brokenPatience

	switch {
	case page.IsMuchSlower() && tries == 1: // the first request of a JVM loads its classes
		return Suspicious
	case got.IsServed():
		return NoWorse
	case !page.Old.IsServed() && (!isStarting || !isOldUp):
		// Nothing can be compared. A release may be the repair of an outage, and an API need not have a front page.
		// If the results differ, either may still change.
		if got.String() != page.Old.String() && (isStarting || page.Old.WasAsked()) && age < repairPatience {
			return Suspicious
		}

		return NoWorse
	case got.Reason == api.ReasonConnectionRefused:
		patience = time.Duration(ro.MaxRefusingSeconds) * time.Second
	case isStarting:
		patience = time.Duration(ro.MaxWarmingSeconds) * time.Second
	case got.Status == http.StatusNotFound:
		patience = deployingPatience
	}

	// A single slow answer must not use up the patience.
	if age < patience || tries < 2 {
		return Suspicious
	}

	return Worse
}
