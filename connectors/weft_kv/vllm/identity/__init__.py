"""What a block's hash covers besides its tokens: the layout, settings, weights, adapter and media. Kept in the engine core."""
