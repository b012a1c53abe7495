"""All that weft uses of vLLM beyond its configuration and its interfaces for connectors and tiers.

These things change between releases, often under the same name. To support a new version, read this package against its source.

=================  ===================================================================================================
process            modules
=================  ===================================================================================================
any                ``objects``, ``versions``, ``hooks``, ``startup``, ``shutdown``, ``support``
the engine core    ``core``, ``request_queue``, ``kv_cache``, ``groups``, ``free_pages``, ``device_hashes``, ``media``,
                   ``descriptions``, ``layout``
each rank          ``layers``, ``devices``, ``loaded``
=================  ===================================================================================================
"""
