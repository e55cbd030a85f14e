package imagecmd

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

// maxUndoSteps limits the undos that flotilla history offers.
const maxUndoSteps = 5

// undoAdvice has the commands that flotilla history prints below its table.
type undoAdvice struct {
	commands []string
	changes  []admin.ReleaseChange // that the commands make to existing tags
	warnings []string
	steps    int
	hasMore  bool // maxUndoSteps has cut it short

	isCovered map[string]bool // by REPOSITORY:TAG, the tags whose last change has been considered
	isGone    map[string]bool // by REPOSITORY@DIGEST, the images that cannot be brought back
}

// undoPlanner returns the plan that undoes the move with a number in the history.
type undoPlanner func(number uint64) (admin.RollbackPlan, error)

// collectUndoAdvice returns the commands that undo the first few changes that can be: deletions of images and blobs, and the
// last change of a tag if that was a move or a removal. The tags of one transaction or release share a command.
func collectUndoAdvice(changes []admin.TagChange, planUndo undoPlanner) *undoAdvice {
	a := &undoAdvice{isCovered: map[string]bool{}, isGone: map[string]bool{}}
	for _, c := range changes {
		before := c.Repository + "@" + c.Before.String()
		isDeletion := c.Change == admin.ChangeDeleted || c.Change == admin.ChangeBlobDeleted
		if c.Change == admin.ChangeDeleted {
			a.isGone[before] = a.isGone[before] || c.BeforeIs != admin.ImageDeleted // "" may mean unknown
		}
		if isDeletion && c.BeforeIs == admin.ImageDeleted && !c.Final && c.PartOf == "" {
			a.addStep("undelete " + before)
		}
		for _, tag := range c.Tags {
			name := c.Repository + ":" + tag
			isUndoable := !c.Final && !a.isCovered[name] && !a.isGone[before] && c.BeforeIs != admin.ImageGone
			a.isCovered[name] = true
			if isUndoable && c.Change == admin.ChangeMoved {
				a.addMove(c, planUndo)
			} else if isUndoable && c.Change == admin.ChangeRemoved {
				a.addSingleTag(c)
			}
		}
		if a.hasMore {
			break
		}
	}
	return a
}

// addStep adds commands that belong together, and reports whether there was room for them.
func (a *undoAdvice) addStep(commands ...string) bool {
	commands = slices.DeleteFunc(commands, func(command string) bool { return slices.Contains(a.commands, command) })
	if len(commands) == 0 {
		return true
	}
	if a.steps == maxUndoSteps {
		a.hasMore = true
		return false
	}
	a.steps++
	a.commands = append(a.commands, commands...)
	return true
}

func (a *undoAdvice) addSingleTag(c admin.TagChange) {
	a.addStep(formatUndoCommands([]admin.ReleaseChange{{Repository: c.Repository, Tag: c.Tags[0], To: c.Before, ToState: c.BeforeIs}})...)
}

// addMove adds the undo of a move, unless the node refuses it because it would mix releases or cannot succeed.
func (a *undoAdvice) addMove(c admin.TagChange, planUndo undoPlanner) {
	plan, err := planUndo(c.Number)
	switch status := client.StatusCode(err); {
	case status >= http.StatusBadRequest && status < http.StatusTooManyRequests:
	case err != nil:
		a.addWarnings(fmt.Sprint("cannot tell how to undo moves: ", err))
	case a.addStep(formatUndoCommands(plan.Changes)...):
		a.changes = append(a.changes, plan.Changes...)
		a.addWarnings(plan.Warnings...)
		for _, change := range plan.Changes {
			a.isCovered[change.Name()] = true
		}
	}
}

func (a *undoAdvice) addWarnings(warnings ...string) {
	for _, warning := range warnings {
		if !slices.Contains(a.warnings, warning) {
			a.warnings = append(a.warnings, warning)
		}
	}
}

// formatUndoCommands returns the commands that make changes: the undeletions, and then one flotilla tag for each tag name.
func formatUndoCommands(changes []admin.ReleaseChange) (commands []string) {
	imagesByTag := map[string][]string{}
	for _, c := range changes {
		image := c.Repository + "@" + c.To.String()
		imagesByTag[c.Tag] = append(imagesByTag[c.Tag], image)
		if c.ToState == admin.ImageDeleted {
			commands = append(commands, "undelete "+image)
		}
	}
	for _, tag := range slices.Sorted(maps.Keys(imagesByTag)) {
		commands = append(commands, "tag "+strings.Join(imagesByTag[tag], " ")+" "+tag)
	}
	return commands
}

// print ends with the commands, because scripts take all that follows "To undo:".
func (a *undoAdvice) print(c *cobra.Command) error {
	out := c.OutOrStdout()
	if len(a.commands) == 0 {
		return nil
	}
	if len(a.changes) > 0 {
		fmt.Fprintln(out, "\nAn undo would move:")
	}
	if err := frame.PrintReleaseChanges(out, a.changes); err != nil {
		return err
	}
	if a.hasMore {
		fmt.Fprintf(out, "\nOnly the first %d undos follow; name an image to see others.", maxUndoSteps)
	}
	lines := []string{"\nTo undo:"}
	for _, command := range a.commands {
		lines = append(lines, "  "+cli.FormatCommand(c, command))
	}
	_, err := fmt.Fprintln(out, strings.Join(lines, "\n"))
	return err
}
