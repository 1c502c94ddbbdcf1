package api

import "fmt"

// Leftovers are what the user of a token has started, and what stays in effect without the token.
type Leftovers struct {
	Items  []Leftover `json:"items,omitempty" doc:"Those that the caller may read."`
	Hidden int        `json:"hidden,omitempty" doc:"Number of those that the caller may not read."`
}

// Leftover is an object that outlives a token.
type Leftover struct {
	Object  Ref    `json:"object" doc:"A one-off pod, a token, a login, or an app or job that Terraform does not manage."`
	Message string `json:"message" doc:"What stays in effect, and how to end it, for people."`
}

// Lines returns the leftovers for people.
func (l Leftovers) Lines() (lines []string) {
	for _, item := range l.Items {
		lines = append(lines, item.Object.String()+": "+item.Message)
	}

	if l.Hidden > 0 {
		lines = append(lines, fmt.Sprintf("%d more that you may not read", l.Hidden))
	}

	return lines
}
