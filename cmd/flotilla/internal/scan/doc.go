// Package scan is "flotilla scan": it runs an installed vulnerability scanner on the images that a mesh
// uses, and stores one result in the mesh, in the format of package scanresult.
//
//	command.go        flags, the robot's login, and output
//	job.go            one run: what to scan, skip and drop, and when to save
//	watch.go          --watch: when a round starts, what it scans first, and how often it saves
//	store.go          reads and replaces the result, also beside other runs
//	scanner.go        what all scanners share; whether the database covers an image's OS
//	report.go         what is kept of a report, and its limits
//	stream.go         reads a report's JSON one value at a time
//	trivy.go          Trivy's commands and reports
//	grype.go          Grype's commands and reports
//	environment.go    the credentials and settings that a scanner gets
//	workdir.go        a run's private directory; removes those of killed runs
//	process.go        runs a scanner within limits of time and size
//	process_unix.go   ends a scanner with its children
//	process_other.go  the same for other systems
//
// To support another scanner, implement driver, and list it in newScanner.
package scan
