apiVersion: machined/v1
kind: MachineConfig
machine:
  role: controlplane
  hostname: w1
cluster:
  name: demo
  id: 0123456789abcdef
  controlPlaneEndpoint: api.demo.example
  kubernetesVersion: v1.37.0
---
apiVersion: machined/v1
kind: ClusterSecrets
machineCA:
  certificate: |
    -----BEGIN CERTIFICATE-----
    MIIBazCCARKgAwIBAgIQWHTMHpstfpuQXdFLZA99CTAKBggqhkjOPQQDAjAWMRQw
    EgYDVQQDDAttYWNoaW5lZC1jYTAeFw0yNjExMjEwNDQxMTlaFw0zNjExMTgwNDQ2
    MTlaMBYxFDASBgNVBAMMC21hY2hpbmVkLWNhMFkwEwYHKoZIzj0CAQYIKoZIzj0D
    AQcDQgAE7uwLenVauLnNkHcQ2yJ1rzeI+xcf03CmOH0B07LgDT+niSnKftoWoNdc
    Q4/6sqyTWpMp08wKHspqknyz/HuN+aNCMEAwDgYDVR0PAQH/BAQDAgGGMB0GA1Ud
    DgQWBBSZfidO/XjxxkR774G2d0ehcTBwWDAPBgNVHRMBAf8EBTADAQH/MAoGCCqG
    SM49BAMCA0cAMEQCIDVXUA+FS4Xuu8vV6bHc4vIZHGRh+02hVoh0Qho0oskhAiBR
    /xyn5yaD5BV2+eapru5jNbJ7c362ZMpjmqaCRe7+eQ==
    -----END CERTIFICATE-----
  key: |
    -----BEGIN PRIVATE KEY-----
    MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgNdUwO5kfOzRDwtz4
    szFvFzA6zD20sHU1UyeM5S2y+W6hRANCAATu7At6dVq4uc2QdxDbInWvN4j7Fx/T
    cKY4fQHTsuANP6eJKcp+2hag11xDj/qyrJNakynTzAoeymqSfLP8e435
    -----END PRIVATE KEY-----
kubernetesCA:
  certificate: |
    -----BEGIN CERTIFICATE-----
    MIIBaTCCARCgAwIBAgIQYR9DAqmzRh9CQLkwuzYGRjAKBggqhkjOPQQDAjAVMRMw
    EQYDVQQDDAprdWJlcm5ldGVzMB4XDTI2MTEyMTA0NDExOVoXDTM2MTExODA0NDYx
    OVowFTETMBEGA1UEAwwKa3ViZXJuZXRlczBZMBMGByqGSM49AgEGCCqGSM49AwEH
    A0IABANfRFX3TvwXdJ4SZx1au60XUgY0QSXsnpDt36am2TdK4y5Sudhvo0zWBWH5
    Ir0FqktxW0Pq5G9mjmWlWV73EhujQjBAMA4GA1UdDwEB/wQEAwIBhjAdBgNVHQ4E
    FgQUBS6dbHO73czeW6lQpb68LCLuYN8wDwYDVR0TAQH/BAUwAwEB/zAKBggqhkjO
    PQQDAgNHADBEAiANS9pr1T2Nga0s+EGzoOrSvOpPOEZI4+yfqtjBB6UgVAIgVTnq
    AudyhoG/Zy0i/aP+T7AEF05FqD5UCpQVeccqi7w=
    -----END CERTIFICATE-----
  key: |
    -----BEGIN PRIVATE KEY-----
    MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgbC9O761ffeL25oIf
    /nD23mvGbw4Mo7Q8i51LkINj1CihRANCAAQDX0RV9078F3SeEmcdWrutF1IGNEEl
    7J6Q7d+mptk3SuMuUrnYb6NM1gVh+SK9BapLcVtD6uRvZo5lpVle9xIb
    -----END PRIVATE KEY-----
etcdCA:
  certificate: |
    -----BEGIN CERTIFICATE-----
    MIIBYzCCAQqgAwIBAgIQWgRbxH4ROcbJFvz2HUlNDzAKBggqhkjOPQQDAjASMRAw
    DgYDVQQDDAdldGNkLWNhMB4XDTI2MTEyMTA0NDExOVoXDTM2MTExODA0NDYxOVow
    EjEQMA4GA1UEAwwHZXRjZC1jYTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABJQp
    YzyZeU3K3McmW1XCV2IHYlhorNndgzKjgXBDSSPhuvtPNKXWzlGKmOoEQ4bYB39Y
    fUoNjtM5Y0qtd2c9FL2jQjBAMA4GA1UdDwEB/wQEAwIBhjAdBgNVHQ4EFgQUP1sn
    Gn51CAdug88XO0AdwdDBHWQwDwYDVR0TAQH/BAUwAwEB/zAKBggqhkjOPQQDAgNH
    ADBEAiBMUBTvK6P4hzAtchUy8PAnbz6hxazkYo41VSLdZgsJBQIgI4PV9oLFUeiT
    XSGPBgjYmo9eW7u7UumQey8+sWCFSUA=
    -----END CERTIFICATE-----
  key: |
    -----BEGIN PRIVATE KEY-----
    MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgHfPi3yoobC3ZdUi4
    JSINtCuUYJEmARRoW9s+74rp9Z+hRANCAASUKWM8mXlNytzHJltVwldiB2JYaKzZ
    3YMyo4FwQ0kj4br7TzSl1s5RipjqBEOG2Ad/WH1KDY7TOWNKrXdnPRS9
    -----END PRIVATE KEY-----
frontProxyCA:
  certificate: |
    -----BEGIN CERTIFICATE-----
    MIIBcTCCARigAwIBAgIQfmwMPn7sZH2Uu+K+JNemKzAKBggqhkjOPQQDAjAZMRcw
    FQYDVQQDDA5mcm9udC1wcm94eS1jYTAeFw0yNjExMjEwNDQxMTlaFw0zNjExMTgw
    NDQ2MTlaMBkxFzAVBgNVBAMMDmZyb250LXByb3h5LWNhMFkwEwYHKoZIzj0CAQYI
    KoZIzj0DAQcDQgAERWEscguHo71km4QurZSS2LcILTJHVpBqZOfe1Ixc5hLsy4+2
    Ufcm7P77dEVxQtkiQjQpWWXZ8iuFBTJ1Ig0YYKNCMEAwDgYDVR0PAQH/BAQDAgGG
    MB0GA1UdDgQWBBSOBJI81zQT7C1OuS6vDIhs/lpthzAPBgNVHRMBAf8EBTADAQH/
    MAoGCCqGSM49BAMCA0cAMEQCIAiOBoBvE14gXONRyz8XvQ3kf9SkysCSWLVFE0/u
    BL4pAiAGzqjbesoOP49Jw8zkj9F7XOnDGBPD8O6HMiYW3Vd1dg==
    -----END CERTIFICATE-----
  key: |
    -----BEGIN PRIVATE KEY-----
    MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgw0LIEFcCiFYejDpF
    VYRq4ouZj/sTYBnoCXDd1C217qChRANCAARFYSxyC4ejvWSbhC6tlJLYtwgtMkdW
    kGpk597UjFzmEuzLj7ZR9ybs/vt0RXFC2SJCNClZZdnyK4UFMnUiDRhg
    -----END PRIVATE KEY-----
serviceAccount:
  key: |
    -----BEGIN PRIVATE KEY-----
    MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgwzVSj9iLWFJzzsFd
    /Pk36gaUHjT/r+fJ0lTMR6bbcp2hRANCAAQL5/C+o3bxtaBLK4mRxqvExWO8+JQ/
    W3j8LxV+cPu+xTufQU/9XLS/mDWuKgQTYGHPdq2NDd5UgdHIlSFOw3v3
    -----END PRIVATE KEY-----
  public: |
    -----BEGIN PUBLIC KEY-----
    MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEC+fwvqN28bWgSyuJkcarxMVjvPiU
    P1t4/C8VfnD7vsU7n0FP/Vy0v5g1rioEE2Bhz3atjQ3eVIHRyJUhTsN79w==
    -----END PUBLIC KEY-----
bootstrapToken: zik6ru.q47eholy0tijw9ao
encryptionKey: "5KeB2LX7WCljFp+nkpv8mVYWT2b4NdYwAlhP7ArTM34="
importedEncryption: |
  apiVersion: apiserver.config.k8s.io/v1
  kind: EncryptionConfiguration
  resources:
    - resources: [events]
      providers:
        - identity: {}
    - resources: ["*.*"]
      providers:
        - aescbc:
            keys:
              - name: "2"
                secret: AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=
              - name: old
                secret: AgICAgICAgICAgICAgICAg==
