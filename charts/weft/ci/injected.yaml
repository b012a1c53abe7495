# Engines in their stock images, from a private registry.
engines:
  namespaces: [chat]
  settings: {require_salt: true}
imagePullSecrets: [{name: registry}]
