//go:build linux && amd64

package promises

import (
	"context"
	"fmt"
	"slices"
	"strings"
)

// step is one action with its arguments. It does not refer to other steps, so any part of a script is a script.
type step struct {
	action   string
	repo     string // a repository, or a pattern
	tag      string // a tag, or a pattern
	image    string // see buildImage
	platform string // an architecture; "" means all
	to       string // a second repository
	at       string // a node, a zone, "centre", "shop", "ship" or "upstream"
	how      string // a variant of the action
	want     string // the outcome that a directed script requires; see wantDenial
}

type argument struct {
	key   string
	value *string
}

func (s *step) arguments() []argument {
	return []argument{
		{"repo", &s.repo}, {"tag", &s.tag}, {"image", &s.image}, {"platform", &s.platform},
		{"to", &s.to}, {"at", &s.at}, {"how", &s.how}, {"want", &s.want},
	}
}

func (s step) String() string {
	words := []string{s.action}
	for _, a := range s.arguments() {
		if *a.value != "" {
			words = append(words, a.key+"="+*a.value)
		}
	}
	return strings.Join(words, " ")
}

type script []step

func (s script) String() string {
	var text strings.Builder
	for _, one := range s {
		fmt.Fprintln(&text, one)
	}
	return text.String()
}

func (s script) usesPlace(place string) bool {
	return slices.ContainsFunc(s, func(one step) bool { return one.at == place })
}

// parseScript reads one step from each line. "#" begins a comment.
func parseScript(text string) (steps script, _ error) {
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "#")
		words := strings.Fields(line)
		if len(words) == 0 {
			continue
		}
		s := step{action: words[0]}
		if _, isKnown := actions[s.action]; !isKnown {
			return nil, fmt.Errorf("unknown action in %q", line)
		}
		for _, word := range words[1:] {
			key, value, _ := strings.Cut(word, "=")
			i := slices.IndexFunc(s.arguments(), func(a argument) bool { return a.key == key })
			if i < 0 || value == "" {
				return nil, fmt.Errorf("invalid argument %q in %q", word, line)
			}
			*s.arguments()[i].value = value
		}
		if !slices.Contains([]string{"", wantDenial, wantRefusal, wantAny}, s.want) {
			return nil, fmt.Errorf("unknown outcome in %q", line)
		}
		steps = append(steps, s)
	}
	return steps, nil
}

// shrinkScript removes ever smaller runs of steps while the script still fails, until ctx ends. The last step
// stays, because it is the check. rapid's own shrinker needs thousands of runs, which must be deterministic.
func shrinkScript(ctx context.Context, steps script, fails func(script) bool) script {
	for size := max(1, len(steps)/3); ctx.Err() == nil; size = max(1, size/2) {
		before := len(steps)
		for end := len(steps) - 1; end > 0 && ctx.Err() == nil; end -= size {
			if shorter := slices.Concat(steps[:max(0, end-size)], steps[end:]); fails(shorter) {
				steps = shorter
			}
		}
		if size == 1 && len(steps) == before {
			break
		}
	}
	return steps
}
