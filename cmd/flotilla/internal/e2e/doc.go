// Package e2e has the tests that run the built program or the whole tree of commands. A test of one command's
// own code stands beside that code.
//
// main_test.go builds the program and starts nodes as processes. conventions_test.go runs command lines in
// the test's process, and holds every command to the conventions for scripts.
package e2e
