// Package survival compares the status of a mesh with what its operator has stated: the survival
// goal, the main zone and the failure domains. It only reports. Package metadata places the votes,
// and package mesh the copies.
//
//	warnings.go  the warnings of flotilla status
package survival
