package archive

import "strings"

// rewordForSave adapts a message of the code that saves share with backups.
func rewordForSave(text string) string {
	return strings.NewReplacer(
		"the backup is incomplete", "the snapshot is incomplete",
		"is not a backup directory", "has no saves",
		"another backup", "another save",
		"that backup", "that save",
		"this backup", "this save",
		"each backup", "each save",
		"before a backup", "before a save",
		"interrupted backups", "interrupted saves",
		"whose backups", "whose saves",
		"the next backup writes", "flotilla bucket save --rewrite-marker writes",
		", and use --keep", "",
	).Replace(text)
}

// saveError is an error in the words of a save.
type saveError struct{ cause error }

// Error implements error.
func (e saveError) Error() string { return rewordForSave(e.cause.Error()) }

// Unwrap returns the cause.
func (e saveError) Unwrap() error { return e.cause }
