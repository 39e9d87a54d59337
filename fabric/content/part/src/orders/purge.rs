//! Removes a file, a folder or an origin from this node.

use node_part::BoxError;

use crate::{ContentPart, origin};

impl ContentPart {
    /// Removes all versions of the files at or below `path`, and their pins. Returns the number of chunks.
    pub(super) async fn purge(&self, path: &str) -> Result<u64, BoxError> {
        let file = origin::name(path)?;
        if file.as_name().len() < 2 {
            return Err("give an origin, and perhaps a path: models/llama/weights.bin".into());
        }
        self.files.forget(file.as_name());
        let of_web = match self.frontend.web_request(path) {
            Some(request) => self.web.forget(&request).await,
            None => Some(0),
        };
        let chunks = of_web.zip(self.store.remove_below(file.as_name()).await);
        Ok(chunks.map(|(of_web, of_files)| of_web + of_files).ok_or("its disk does not answer; try again")?)
    }
}
