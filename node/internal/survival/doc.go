// Package survival chooses the survival goal of a mesh that has not stated one, and compares the status with the
// goal, the main zone and the failure domains. Package metadata places the votes, and package mesh the copies.
//
//	default.go   the default goal
//	warnings.go  the warnings of flotilla status
package survival
