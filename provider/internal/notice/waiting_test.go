package notice

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestWaitIsShownAfterTwentySecondsAndWhenItChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var got []string

		began := time.Now()
		ctx, stop := ReportWaits(t.Context(), func(_ context.Context, line string) {
			got = append(got, fmt.Sprint(time.Since(began), " ", line))
		})

		for _, text := range []string{"short", "pulling", "pulling", "", "crashing\x1b[2J"} {
			SetWait(ctx, text)
			time.Sleep(17 * time.Second)
		}

		stop()
		SetWait(ctx, "too late")
		time.Sleep(time.Minute)

		if len(got) != 2 || !strings.HasPrefix(got[1], "1m10s Still waiting: crashing") ||
			strings.Contains(got[1], "\x1b") || !slices.Contains(got, "20s Still waiting: pulling") {
			t.Errorf("got %q, want pulling after 20s, and crashing after 1m10s without the escape sequence", got)
		}
	})
}
