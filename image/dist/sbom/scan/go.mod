module machined.local/scan

go 1.21

require github.com/google/licensecheck v0.3.1
