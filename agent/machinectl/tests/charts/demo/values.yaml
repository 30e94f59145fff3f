host: first
token: none
certificates: [server]
storeCA: true
