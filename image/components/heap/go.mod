module machined.local/heap

go 1.26.0
