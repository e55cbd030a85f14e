package archive

import (
	"errors"
	"os"

	"github.com/flotilla-registry/flotilla/internal/network"
)

// ListVariableMistakes returns what is wrong with the AWS_* variables for any bucket. It sends no request, and reads
// the file of AWS_CA_BUNDLE only if readsFiles is set.
func ListVariableMistakes(readsFiles bool) (mistakes []error) {
	if err := checkVariables(); err != nil {
		mistakes = append(mistakes, err)
	}
	if err := checkKeyIsWhole(); err != nil {
		mistakes = append(mistakes, err)
	}
	if !readsFiles {
		return mistakes
	}
	if err := new(BucketOptions).UseNetwork(network.Network{}, false); err != nil {
		mistakes = append(mistakes, err)
	}
	return mistakes
}

func checkKeyIsWhole() error {
	hasID := os.Getenv("AWS_ACCESS_KEY_ID") != ""
	hasSecret := os.Getenv("AWS_SECRET_ACCESS_KEY") != ""
	if hasID != hasSecret {
		return errors.New("set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
	}
	return nil
}
