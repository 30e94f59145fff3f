// Tells which licenses are in each of the files that it is given: a JSON object of lists of SPDX ids.
package main

import (
	"encoding/json"
	"log"
	"os"

	"github.com/google/licensecheck"
)

func main() {
	found := map[string][]string{}
	for _, path := range os.Args[1:] {
		text, err := os.ReadFile(path)
		if err != nil {
			log.Fatal(err)
		}
		found[path] = []string{}
		for _, match := range licensecheck.Scan(text).Match {
			found[path] = append(found[path], match.ID)
		}
	}
	if err := json.NewEncoder(os.Stdout).Encode(found); err != nil {
		log.Fatal(err)
	}
}
