package bundle

import "context"

// DescribeUnmatchedPins implements Lists. The list of a testMesh is given, so it has no pins.
func (*testMesh) DescribeUnmatchedPins(context.Context, string) ([]string, error) { return nil, nil }
