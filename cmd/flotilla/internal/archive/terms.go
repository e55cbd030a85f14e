package archive

// messageTerms are the parts of a Store's messages that depend on who uses it: a backup, a save or a node.
type messageTerms struct {
	operation        string // what writes to the directory; its plural ends in "s"
	result           string // what a failed operation leaves incomplete
	foreignDirectory string // predicate for a directory that holds other files
	markerWriter     string // what replaces a deleted marker
	spaceRemedy      string // what frees space in a full bucket

	// The names of the settings.
	endpoint, region, virtualStyle, instanceRole string
	timeoutFlag                                  string // "" if the timeout is fixed

	// Clauses that end a remedy, or "" where they do not apply.
	keepAdvice, repeatAdvice string
}

func newBackupTerms() messageTerms {
	return messageTerms{
		operation:        "backup",
		result:           "backup",
		foreignDirectory: "is not a backup directory",
		markerWriter:     "the next backup",
		spaceRemedy:      "a lower --keep and --with-blobs=false",
		endpoint:         "AWS_ENDPOINT_URL",
		region:           "AWS_REGION",
		virtualStyle:     "--s3-url-style virtual",
		instanceRole:     "--s3-instance-role",
		timeoutFlag:      "--s3-timeout",
		keepAdvice:       ", and use --keep",
		repeatAdvice:     ", and repeat the command",
	}
}

// newSaveTerms names the fields of the section "bucket", which replace the variables.
func newSaveTerms() messageTerms {
	return messageTerms{
		operation:        "save",
		result:           "snapshot",
		foreignDirectory: "has no saves",
		markerWriter:     "flotilla bucket save --rewrite-marker",
		spaceRemedy:      "flotilla rm, flotilla gc --deleted and, with the regular saver stopped, flotilla bucket save --keep-for 0s --no-clones",
		endpoint:         "bucket.endpoint",
		region:           "bucket.region",
		virtualStyle:     "bucket.urlStyle: virtual",
		instanceRole:     "--s3-instance-role",
		timeoutFlag:      "--s3-timeout",
		repeatAdvice:     ", and repeat the command",
	}
}

// newNodeTerms omits what only the user of a command can do.
func newNodeTerms() messageTerms {
	terms := newSaveTerms()
	terms.instanceRole = "bucket.instanceRole: true"
	terms.timeoutFlag = ""
	terms.repeatAdvice = ""
	return terms
}
