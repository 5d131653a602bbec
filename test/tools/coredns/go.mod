module coredns

go 1.21
