//! Sets the `Date` header for every HTTP server in a broker.

use std::time::SystemTime;

use hyper::Response;
use hyper::header::DATE;

/// Adds the current time to a response. The cached date that hyper would add never moves backwards, so it would stay
/// wrong after a clock that was ahead is corrected.
pub fn dated<B>(mut response: Response<B>) -> Response<B> {
    if let Ok(date) = httpdate::fmt_http_date(SystemTime::now()).try_into() {
        response.headers_mut().insert(DATE, date);
    }
    response
}
